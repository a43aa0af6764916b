//! `Reader.Tail`: streams the messages that enter a topic, from the entries that the local replica applies.
//!
//! The offsets of a topic are consecutive. So a tail counts the messages that it has missed from the offsets alone, whether it was
//! too slow, its replica has installed a snapshot, or its client has changed to another node.

use super::find_topic;
use super::routes::routes_of;
use crate::admin::Responses;
use crate::cluster::liveness::Liveness;
use crate::cluster::serving::Serving;
use crate::data::delivery::{MessageReader, Routing, WatchedTopics, Watcher};
use crate::data::gateway::{Gateway, LocalGroup};
use crate::message::amqp_properties::{routing_key_list, without_bcc};
use crate::net::Client;
use futures::stream::try_unfold;
use quorate_auth::{Caller, VisibleNames};
use quorate_machine::{BlockSlice, MessageEvent, MessageRef, Place, TopicView};
use quorate_types::{Filter, Reason, Refusal, TopicId, TopicName, routing_keys};
use quorate_wire::{self as wire, MessageView, v1};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How long a tail waits when it has found nothing new. A person does not notice this delay.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A tail responds at least this often, so that its client notices a dead node.
const RESPONSE_INTERVAL: Duration = Duration::from_secs(1);

/// The most messages in one response, and their size. With the names of their queues, they take a few MiB.
const MESSAGES_MAX: usize = 100;
const BYTES_MAX: usize = 1 << 20;

/// The state of one call.
struct Tail {
    serving: Serving,
    local_group: LocalGroup,
    cut_off: CancellationToken,
    caller: Caller,
    vhost: String,
    topic: TopicName,
    filter: Filter,
    watcher: Watcher,
    reader: MessageReader,
    pending: VecDeque<PendingArrival>,
    /// The first message that was neither read nor skipped.
    next: MessageRef,
    /// Number of skipped messages since the last response.
    skipped: u64,
    /// The end of the topic when the tail last sent an empty response.
    earlier_end: Option<MessageRef>,
}

/// Messages that have entered the topic together, and were not read yet.
struct PendingArrival {
    routing: Routing,
    topic: TopicId,
    slice: BlockSlice,
}

/// Starts a tail. The caller checks the permissions.
pub(crate) async fn tail(
    gateway: &Gateway,
    serving: &Serving,
    liveness: &Liveness,
    watched_topics: &Arc<WatchedTopics>,
    client: &Client,
    request: &v1::TailRequest,
    filter: Filter,
) -> Result<Responses<v1::TailResponse>, Refusal> {
    let topic = wire::topic(&request.topic)?;
    let group = gateway.group_of(&request.vhost).await?;
    let local_group = gateway.serving_group(group)?;
    let watcher = watched_topics.watch(group, topic.clone());

    let resumed = request
        .cursor
        .map(|cursor| MessageRef { topic: TopicId::new(cursor.topic_id), offset: cursor.offset });
    let is_ahead = |view: &TopicView| resumed.is_some_and(|next| next > end_of(view));
    let end =
        end_of(&Box::pin(find_topic(gateway, &request.vhost, &request.topic, false, is_ahead)).await?.1);

    let mut tail = Tail {
        serving: serving.clone(),
        cut_off: liveness.cut_off(group),
        caller: client.caller.clone(),
        vhost: request.vhost.clone(),
        reader: MessageReader::new(local_group.delivery.replica()).for_client(client.admission.clone()),
        local_group,
        topic,
        filter,
        watcher,
        pending: VecDeque::new(),
        // A restore can move the end backwards.
        next: resumed.map_or(end, |next| next.min(end)),
        skipped: 0,
        earlier_end: None,
    };
    tail.skip_to(end);

    let first = futures::stream::iter([Ok(tail.response(Vec::new()))]);
    let others = try_unfold(tail, |mut tail| async move {
        // As in `read`, a slow client must pause the stream here, and not while it holds a permit to read.
        tokio::task::yield_now().await;
        Ok(Some((tail.next_response().await?, tail)))
    });
    Ok(Box::pin(futures::StreamExt::chain(first, others)))
}

fn end_of(topic: &TopicView) -> MessageRef {
    MessageRef { topic: topic.id, offset: topic.next_offset }
}

impl Tail {
    async fn next_response(&mut self) -> Result<v1::TailResponse, Refusal> {
        let deadline = Instant::now() + RESPONSE_INTERVAL;

        loop {
            self.check_serving()?;
            let has_work = !self.pending.is_empty() || self.take_arrivals();

            let messages = self.read_pending().await?;
            if !messages.is_empty() {
                return Ok(self.response(messages));
            }

            if Instant::now() >= deadline {
                if !has_work {
                    self.skip_missing_end();
                }
                return Ok(self.response(Vec::new()));
            }
            if has_work {
                tokio::task::yield_now().await;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn check_serving(&self) -> Result<(), Refusal> {
        if self.serving.is_draining() || self.local_group.is_stopped() || self.cut_off.is_cancelled() {
            let text = "this node no longer follows the virtual host: continue on another node";
            return Err(Refusal::new(Reason::Unavailable, text));
        }
        Ok(())
    }

    /// Returns whether the buffer had anything new, even for other topics.
    fn take_arrivals(&mut self) -> bool {
        let routings = self.watcher.take();

        for routing in &routings {
            for MessageEvent { place, arrival, .. } in routing.iter() {
                if let (Place::Topic(id, name), Some(arrival)) = (place, arrival)
                    && *name == self.topic
                {
                    let slice = arrival.slice.clone();
                    self.pending.push_back(PendingArrival { routing: routing.clone(), topic: *id, slice });
                }
            }
        }
        !routings.is_empty()
    }

    /// Reads the first messages of the oldest pending arrival. Returns them if they match the filter.
    async fn read_pending(&mut self) -> Result<Vec<v1::TailedMessage>, Refusal> {
        let Some(mut arrival) = self.pending.pop_front() else { return Ok(Vec::new()) };
        let first = MessageRef { topic: arrival.topic, offset: arrival.slice.offset };
        if first < self.next {
            return Ok(Vec::new());
        }
        self.skip_to(first);

        let has_new_key =
            arrival.slice.provenance.as_ref().is_some_and(|origin| origin.replaced_routing_key().is_some());
        let run =
            self.reader.take_from(self.topic.as_str(), &mut arrival.slice, MESSAGES_MAX, BYTES_MAX).await;
        self.reader.release();
        let Some(run) = run? else {
            self.skip_to(first.after(arrival.slice.count.into()));
            return Ok(Vec::new());
        };
        self.next = first.after(run.messages.len() as u64);

        let mut messages = Vec::new();
        for (number, message) in (0..).zip(&run.messages) {
            if self.matches(message, has_new_key) {
                messages.push((first.after(number), message));
            }
        }

        let visible = VisibleNames::new(&self.caller, self.caller.grants()?, &self.vhost);
        let shown = Vec::from_iter(messages.into_iter().map(|(stored, message)| v1::TailedMessage {
            offset: stored.offset,
            timestamp_ms: run.timestamp_ms,
            message: without_bcc(message),
            ..routes_of(stored, &arrival.routing, &visible)
        }));

        if arrival.slice.count > 0 {
            self.pending.push_front(arrival);
        }
        Ok(shown)
    }

    /// Like a binding. The new key of a dead letter also replaces those in `CC` and `BCC`.
    fn matches(&self, message: &[u8], has_new_key: bool) -> bool {
        match MessageView::parse(message) {
            Ok(view) if has_new_key => self.filter.matches(view.routing_key),
            Ok(view) => routing_keys(&routing_key_list(&view)).any(|key| self.filter.matches(key)),
            Err(_) => false,
        }
    }

    /// Counts the last messages of a topic that has become quiet. A replica records an entry a moment after it has applied it, so
    /// only the end that the topic had at the previous call is certain.
    fn skip_missing_end(&mut self) {
        let end = self.local_group.group.read(|machine| machine.vhost()?.topic_end(self.topic.as_str()));

        if let Some(earlier_end) = std::mem::replace(&mut self.earlier_end, end) {
            self.skip_to(earlier_end);
        }
    }

    /// A topic that was deleted and declared again has a higher ID, and its offsets start at 0.
    fn skip_to(&mut self, message: MessageRef) {
        if message > self.next {
            let from = if message.topic == self.next.topic { self.next.offset } else { 0 };
            self.skipped += message.offset - from;
            self.next = message;
        }
    }

    fn response(&mut self, messages: Vec<v1::TailedMessage>) -> v1::TailResponse {
        v1::TailResponse {
            skipped: std::mem::take(&mut self.skipped),
            messages,
            next: Some(v1::TailCursor { topic_id: self.next.topic.get(), offset: self.next.offset }),
        }
    }
}
