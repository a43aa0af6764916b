//! Reads the granted messages of a consumer, and reports the progress to its send window.

use super::Consumer;
use super::granted_runs::part_after;
use crate::data::delivery::{MessageReader, MessageRun};
use quorate_machine::{LeaseRun, Op, VhostOp};
use quorate_types::{Reason, Refusal};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// A read of this size needs no room among the buffers of the node, so small messages never wait for large ones.
const SMALL_READ_BYTES: usize = 16 << 10;

/// The limits of one [`Consumer::read`].
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// The most messages.
    pub messages_max: u64,
    /// The last message may exceed this limit.
    pub bytes_max: usize,
}

/// Consecutive messages that are leased to a consumer.
#[derive(Debug)]
pub struct DeliveryRun {
    /// The position of the first message in the queue.
    pub first_position: u64,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    /// Number of earlier attempts that do not count, because another message failed.
    pub revocations: u32,
    /// Number of messages that were granted to the consumer before the first one.
    pub granted_before: u64,
    /// Whether a redrive has returned the messages to the queue.
    pub is_redriven: bool,
    /// The messages, with their topic and offsets.
    pub messages: MessageRun,
    lease: LeaseRun,
}

impl DeliveryRun {
    /// Number of messages.
    pub fn count(&self) -> u64 {
        self.messages.run.messages.len() as u64
    }

    /// The value for [`Consumer::set_sent`] once the whole run is sent.
    pub fn granted_end(&self) -> u64 {
        self.granted_before + self.count()
    }
}

impl Consumer {
    /// Reads the next granted messages. Waits for the disk, but not for grants. The result is empty if no granted
    /// message is still leased and stored, or if the consumer [lacks room](Self::lacks_room).
    ///
    /// Not cancel safe: the messages of a cancelled read stay leased, and are not returned again.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has lost contact with the leader; `STORAGE_FAILED` if a block cannot be read;
    /// `OVERLOADED` if the group needs a report of the progress, and there is no room for it within the operation timeout.
    pub async fn read(&mut self, limits: ReadLimits) -> Result<Vec<DeliveryRun>, Refusal> {
        let deliveries = self.peek(limits).await?;
        self.record_delivered(&deliveries);
        Ok(deliveries)
    }

    /// Marks the first `count` messages of [`Self::peek`] as sent. The next read returns the others again.
    pub(crate) fn take_peeked(&mut self, mut runs: Vec<DeliveryRun>, mut count: usize) {
        let mut unread = Vec::new();

        for run in &mut runs {
            let whole = LeaseRun { count: run.granted_end() - run.lease.granted_before, ..run.lease };
            run.messages.run.messages.truncate(count);
            count -= run.messages.run.messages.len();

            unread.extend(part_after(whole, run.granted_end()));
            if run.count() > 0 {
                self.set_sent(run.granted_end());
            }
        }

        unread.into_iter().rev().for_each(|run| self.runs.push_front(run));
        self.record_delivered(&runs);
    }

    /// Like [`Self::read`], for a caller that must see the messages before it knows how many it can send.
    pub(crate) async fn peek(&mut self, limits: ReadLimits) -> Result<Vec<DeliveryRun>, Refusal> {
        let replica = self.replica();
        if !replica.may_deliver() {
            let text = "this node has lost contact with the leader: attach to another node";
            return Err(Refusal::new(Reason::Unavailable, text));
        }

        let id = self.id();
        let mut reader = self.reader();
        let mut deliveries = Vec::new();
        let mut messages = 0;
        let mut bytes = 0;
        let bytes_max =
            if self.has_room() { limits.bytes_max } else { limits.bytes_max.min(SMALL_READ_BYTES) };

        let lacked_room_since = self.lacks_room_since.take();
        self.runs.refill(&self.channel);

        while messages < limits.messages_max
            && bytes < bytes_max
            && let Some(run) = self.runs.pop_leased(&*replica, id)
        {
            let count = run.count.min(limits.messages_max - messages);
            let read = reader.read(run.topic, run.offset, count, bytes_max - bytes).await;
            let read = read.inspect_err(|_| self.channel.is_lost.store(true, Ordering::Relaxed))?;

            // Only the read reveals the size, and other consumers may have taken the room during the read.
            if !self.has_room() && read.runs.iter().any(|run| run.bytes > SMALL_READ_BYTES) {
                self.lacks_room_since =
                    Some(lacked_room_since.filter(|_| messages == 0).unwrap_or_else(Instant::now));
                self.runs.push_front(run);
                break;
            }

            for mut message_run in read.runs {
                if run.is_redriven {
                    reader.restore_address(&mut message_run);
                }

                let skipped = message_run.first - run.offset;
                let delivery = DeliveryRun {
                    first_position: run.position + skipped,
                    attempt: run.attempt,
                    revocations: run.revocations,
                    granted_before: run.granted_before + skipped,
                    is_redriven: run.is_redriven,
                    messages: message_run,
                    lease: run,
                };
                messages += delivery.count();
                bytes += delivery.messages.bytes;
                deliveries.push(delivery);
            }

            let read_count = read.end - run.offset;
            if let Some(unread) = part_after(run, run.granted_before + read_count) {
                self.runs.push_front(unread);
            }
            if read_count < count {
                // The next message exceeds the byte limit.
                break;
            }
        }

        self.runs.shrink();
        self.window.record_sent(messages);
        self.report_sent(deliveries.last().map_or(0, DeliveryRun::granted_end)).await?;
        Ok(deliveries)
    }

    /// Tells the group that the connection has taken the first `sent` granted messages, if it needs that to grant more.
    async fn report_sent(&mut self, sent: u64) -> Result<(), Refusal> {
        let consumer = self.id();
        self.channel.record_read(sent, !self.runs.is_empty());
        let size = self.vhost.local_group.delivery.resize_window(consumer, &self.channel);

        if sent > 0
            && self.vhost.read(|state| state.needs_sent_report(consumer, self.reported, sent, size))?
        {
            let op = Op::Vhost(VhostOp::ReportSent { consumer, sent });
            drop(Box::pin(self.vhost.submit_when_room(op, self.vhost.gateway.deadline())).await?);
            self.reported = sent;
        }
        Ok(())
    }

    fn record_delivered(&self, deliveries: &[DeliveryRun]) {
        let parts = &self.vhost.parts;
        parts.metrics.delivered_messages.inc_by(deliveries.iter().map(DeliveryRun::count).sum());

        let mut traced = self.active.consumer.traced.lock();
        for delivery in deliveries {
            traced.deliver(&parts.traces, delivery.first_position, &delivery.messages.run);
        }
    }

    /// Creates a reader for one read. Between reads the consumer holds no block, because the client may be slow.
    fn reader(&self) -> MessageReader {
        let client = &self.vhost.client;
        MessageReader::new(self.replica())
            .for_client(Arc::clone(&client.admission))
            .for_consumer(self.details().queue.clone(), self.vhost.options.form)
    }
}
