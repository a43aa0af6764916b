//! One attached consumer of an AMQP connection, and what it does in its turn.

mod link_credit;

use crate::event::{Attachment, Events, OpenEvent, Wait, wait_for};
use crate::lines::Lines;
use crate::virtual_host::deliveries_of;
use futures::FutureExt;
use link_credit::Drain;
use quorate_amqp::Protocol;
use quorate_broker::ReadLimits;
use quorate_types::{ConsumerId, Refusal, simulation};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The most messages that one consumer gets before the next consumer of the connection has its turn.
const TURN_MESSAGES_MAX: u64 = 1_000;

/// How long granted messages wait for room on their channel before they are released to other consumers. Short tasks make room
/// within this time, and long tasks hardly notice the delay.
const HOLD_TIME: Duration = Duration::from_millis(100);

/// A consumer of a channel.
pub(crate) struct Slot {
    pub(crate) channel: u16,
    pub(crate) attachment: Attachment,
    pub(crate) mode: Mode,

    /// The credit that was last submitted to the virtual host. `None` if that has failed.
    submitted_credit: Option<u32>,
    /// Number of unanswered changes of credit for which the consumer does not wait.
    unanswered_credits: u32,
    drain: Option<Drain>,
    /// Set until the local replica has applied `submitted_credit`. The consumer has no turn in that time: a release would miss
    /// the last grants, and those messages would then overtake the released ones.
    pub(crate) is_changing_credit: bool,
    /// Set while the consumer is in [`Turn::awaiting_socket`].
    pub(crate) awaits_socket: bool,
    /// Set while the connection waits for the consumer's messages, or for the end of the [`HOLD_TIME`].
    wait: Option<Wait>,
}

/// The handling of the messages that are granted to a consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// They are sent to the client.
    Active,
    /// They wait for room on the channel, or for link credit.
    Held,
    /// They are released, and the credit is 0 until the channel has room, or the link has credit.
    Paused,
    /// They are released, and the credit is 0 until the node has memory for them.
    Stalled,
    /// They stay unsent, because the consumer is about to be detached or to become passive.
    Stopping,
    /// They are released. The virtual host granted them before the consumer became passive.
    Passive,
}

/// The surroundings of a consumer's turn.
pub(crate) struct Turn<'a> {
    pub(crate) protocol: &'a mut dyn Protocol,
    pub(crate) lines: &'a mut Lines,
    pub(crate) events: &'a mut Events,
    /// The consumers whose messages wait for room in the socket, in the order of their turns.
    pub(crate) awaiting_socket: &'a mut VecDeque<ConsumerId>,
    /// Number of bytes that may still be read.
    pub(crate) bytes_left: usize,
}

impl Slot {
    /// Creates a consumer that waits for its first messages.
    pub(crate) fn new(channel: u16, attachment: Attachment, mode: Mode, events: &Events) -> Self {
        let submitted_credit = Some(attachment.consumer.credit());
        let mut slot = Self {
            channel,
            attachment,
            mode,
            submitted_credit,
            unanswered_credits: 0,
            drain: None,
            is_changing_credit: false,
            awaits_socket: false,
            wait: None,
        };

        slot.wait_for_messages(events);
        slot
    }

    /// Whether the client expects further messages.
    pub(crate) fn is_consuming(&self) -> bool {
        matches!(self.mode, Mode::Active | Mode::Held | Mode::Paused | Mode::Stalled)
    }

    /// Does the consumer's next piece of work. Returns whether it needs another turn at once. Otherwise an event, or room on
    /// its channel or socket, gives it the next one.
    pub(crate) async fn take_turn(&mut self, turn: &mut Turn<'_>) -> Result<bool, Refusal> {
        if self.is_changing_credit {
            return Ok(false);
        }

        self.check_memory();

        if self.must_submit_credit() {
            let credit = self.wanted_credit();
            let consumer = self.id();
            let applied = self.attachment.consumer.change_credit(credit).await?;
            self.submitted_credit = Some(credit);
            self.is_changing_credit = true;

            wait_for(turn.events, applied.map(move |result| OpenEvent::CreditChanged { consumer, result }));
            return Ok(false);
        }

        match self.mode {
            Mode::Active => return self.deliver_or_hold(turn).await,
            Mode::Paused | Mode::Passive => {
                self.attachment.consumer.release_unsent().await?;
                self.wait_for_messages(turn.events);
            }
            Mode::Stalled => {
                self.attachment.consumer.release_unsent().await?;
                self.wait_for_memory(turn.events);
            }
            Mode::Held | Mode::Stopping => {}
        }
        Ok(false)
    }

    /// Stalls a consumer that has waited too long for memory, and resumes it when the node has some again.
    fn check_memory(&mut self) {
        let consumer = &mut self.attachment.consumer;

        if self.mode == Mode::Active && consumer.release_deadline().is_some_and(|at| at <= Instant::now()) {
            self.mode = Mode::Stalled;
        } else if self.mode == Mode::Stalled && !consumer.waits_for_room() {
            self.mode = Mode::Active;
            consumer.resume();
        }
    }

    fn wanted_credit(&self) -> u32 {
        let credit = self.attachment.consumer.credit();

        match self.mode {
            Mode::Paused | Mode::Stalled => 0,
            _ if self.drain.as_ref().is_some_and(Drain::is_catching_up) => {
                credit.min(self.submitted_credit.unwrap_or(0))
            }
            _ => credit,
        }
    }

    fn must_submit_credit(&self) -> bool {
        self.is_consuming() && self.submitted_credit != Some(self.wanted_credit())
    }

    async fn deliver_or_hold(&mut self, turn: &mut Turn<'_>) -> Result<bool, Refusal> {
        let consumer = self.id();
        if turn.bytes_left == 0 && self.attachment.consumer.has_runs() {
            if !std::mem::replace(&mut self.awaits_socket, true) {
                turn.awaiting_socket.push_back(consumer);
            }
            return Ok(false);
        }

        let own_room =
            turn.protocol.link_credit(self.channel, consumer).unwrap_or(u64::MAX).min(TURN_MESSAGES_MAX);
        let room = match turn.protocol.room(self.channel, consumer) {
            None => own_room,
            Some(room) if turn.lines.is_next(self.channel, consumer) => room.min(own_room),
            Some(_) => 0,
        };

        if room == 0 && self.attachment.consumer.has_runs() {
            self.mode = Mode::Held;
            // A consumer without link credit must not keep the others of its channel waiting.
            if own_room > 0 {
                turn.lines.join(self.channel, consumer);
            } else {
                simulation::reached("AMQP 1.0 leases wait for link credit");
                turn.lines.leave(self.channel, consumer);
            }
            self.wait(
                turn.events,
                tokio::time::sleep(HOLD_TIME).map(move |()| OpenEvent::HoldEnded(consumer)),
            );
            return Ok(false);
        }

        turn.lines.leave(self.channel, consumer);
        self.deliver(room, turn).await?;

        if self.mode == Mode::Stopping {
            return Ok(false);
        }

        if self.attachment.consumer.has_runs() {
            return Ok(true);
        }

        self.attachment.consumer.record_caught_up(|_| turn.protocol.unsettled(self.channel, consumer));
        self.wait_for_messages(turn.events);
        Ok(self.must_submit_credit())
    }

    async fn deliver(&mut self, messages_max: u64, turn: &mut Turn<'_>) -> Result<(), Refusal> {
        let consumer = &mut self.attachment.consumer;

        for run in consumer.read(ReadLimits { messages_max, bytes_max: turn.bytes_left }).await? {
            let sent = run.granted_end();
            turn.bytes_left = turn.bytes_left.saturating_sub(run.messages.bytes);

            if !turn.protocol.deliver(
                self.channel,
                consumer.id(),
                &deliveries_of(run, &self.attachment.names),
            ) {
                self.mode = Mode::Stopping;
                break;
            }
            consumer.set_sent(sent);
        }

        Ok(())
    }

    fn wait_for_messages(&mut self, events: &Events) {
        let consumer = self.id();
        let granted = self.attachment.consumer.ready();
        let event = move |result| OpenEvent::ConsumerReady { consumer, result };

        match self.attachment.consumer.next_check().filter(|_| self.mode == Mode::Active) {
            Some(at) => {
                self.wait(events, timeout_at(at, granted).map(move |result| event(result.unwrap_or(Ok(())))))
            }
            None => self.wait(events, granted.map(event)),
        }
    }

    fn wait_for_memory(&mut self, events: &Events) {
        let consumer = self.id();
        let room = self.attachment.consumer.room();

        self.wait(events, room.map(move |()| OpenEvent::ConsumerReady { consumer, result: Ok(()) }));
    }

    /// Replaces the consumer's current wait.
    fn wait(&mut self, events: &Events, event: impl Future<Output = OpenEvent> + Send + 'static) {
        self.wait = Some(Wait::new(events, event));
    }

    fn id(&self) -> ConsumerId {
        self.attachment.names.id
    }
}

/// The credit of a consumer. If its deliveries count as attempts, a crash must not use up the attempts of a whole backlog.
pub(crate) fn limit_credit(requested: u32, counts_deliveries: bool) -> u32 {
    /// As in a quorum queue of RabbitMQ.
    const PREFETCH_DEFAULT: u32 = 2_000;

    if counts_deliveries && requested == u32::MAX { PREFETCH_DEFAULT } else { requested }
}
