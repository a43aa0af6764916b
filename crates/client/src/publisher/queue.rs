//! The send queue: messages that have not been sent yet, grouped into batches. Each batch becomes one request.
//!
//! Publish calls add to the queue, and the background task in `driver.rs` takes from it. A [`Waiter`]
//! receives the result of one publish call.

use super::batch::{Batch, Waiter};
use super::{Permits, invalid};
use crate::error::PublishError;
use bytes::BytesMut;
use quorate_wire::v1;
use std::collections::VecDeque;
use tokio::time::Instant;

/// Batches in publish order. Only the last one grows.
#[derive(Debug, Default)]
pub(super) struct Queue {
    batches: VecDeque<Batch>,
    /// The shared buffer that small messages are encoded into.
    arena: BytesMut,
    /// All handles were dropped, so no more messages will be added.
    pub(super) closed: bool,
    /// A producer's next sequence number. `None` for a publisher, whose task assigns the numbers.
    next_sequence: Option<u64>,
    mandatory: bool,
    /// The most messages in one request, as the cluster has last advised.
    messages_max: Option<usize>,
}

impl Queue {
    /// Creates an empty send queue. With `mandatory`, the cluster refuses messages that match no binding.
    pub(super) fn new(mandatory: bool) -> Self {
        Self { mandatory, ..Self::default() }
    }

    /// Creates the queue of a producer that continues after `last_sequence`. Each publish call is a separate request.
    pub(super) fn for_producer(last_sequence: u64, mandatory: bool) -> Self {
        Self { next_sequence: Some(last_sequence.saturating_add(1)), ..Self::new(mandatory) }
    }

    /// Returns the sequence number for a producer's request: `requested` if given, which may be an old number, or else
    /// the next one. Returns `None` for a publisher.
    pub(super) fn assign_sequence(&mut self, requested: Option<u64>) -> Result<Option<u64>, PublishError> {
        let Some(next) = self.next_sequence else { return Ok(None) };
        if requested == Some(0) {
            return Err(invalid("sequence number 0 is invalid: numbers start at 1"));
        }
        let sequence = requested.unwrap_or(next);
        if sequence > next {
            let text = format!("sequence number {sequence} would leave a gap: the next one is {next}");
            return Err(invalid(text));
        }
        self.next_sequence = Some(next.max(sequence.saturating_add(1)));
        Ok(Some(sequence))
    }

    /// Adds the messages of one call as a separate request with this sequence number.
    pub(super) fn put_numbered(
        &mut self,
        sequence: u64,
        topic: &str,
        messages: &[v1::Message],
        waiter: Waiter,
    ) {
        let mut batch = Batch::sealed(waiter, Some(sequence), self.mandatory);
        batch.add_messages(topic, messages, &mut self.arena);
        self.batches.push_back(batch);
    }

    /// Adds the messages of one call to the last batch, or to a new one.
    pub(super) fn put(&mut self, topic: &str, messages: &[v1::Message], bytes: usize, waiter: Waiter) {
        if !self.batches.back().is_some_and(|b| b.has_room_for(topic, messages.len(), bytes)) {
            self.batches.push_back(Batch::new(self.mandatory));
        }
        if let Some(batch) = self.batches.back_mut() {
            batch.add_with_waiter(topic, messages, bytes, waiter, &mut self.arena);
        }
    }

    /// Adds a commit as a separate request, with a producer's sequence number if given.
    pub(super) fn put_commit(
        &mut self,
        sequence: Option<u64>,
        commit: v1::Commit,
        publishes: &[(String, v1::Message)],
        waiter: Waiter,
    ) {
        let mut batch = Batch::sealed(waiter, sequence, self.mandatory);
        batch.commit = Some(commit);
        for (topic, message) in publishes {
            batch.add_messages(topic, std::slice::from_ref(message), &mut self.arena);
        }
        self.batches.push_back(batch);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the first batch can no longer grow.
    pub(super) fn is_first_full(&self) -> bool {
        self.batches.len() > 1 || self.batches.front().is_some_and(Batch::is_full)
    }

    /// Whether the queue holds only one small batch that can still grow. Always false once the queue is closed.
    pub(super) fn is_small(&self) -> bool {
        self.batches.front().is_some_and(Batch::is_small) && !self.closed && !self.is_first_full()
    }

    /// Limits the requests that are taken from now on. 0 changes nothing.
    pub(super) fn limit_requests(&mut self, messages_max: u32) {
        if messages_max > 0 {
            self.messages_max = Some(messages_max as usize);
        }
    }

    pub(super) fn take(&mut self) -> Option<Batch> {
        let first = self.batches.front_mut()?;

        self.messages_max.and_then(|max| first.split_at_most(max)).or_else(|| self.batches.pop_front())
    }

    /// Removes all batches.
    pub(super) fn take_all(&mut self) -> VecDeque<Batch> {
        std::mem::take(&mut self.batches)
    }

    /// Fails timed-out messages with `unsent_error`, removes them, and returns their window capacity. A producer's
    /// messages fail with `sent_error` instead and stay queued, because their sequence numbers are taken.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        sent_error: &PublishError,
        unsent_error: &PublishError,
    ) -> Permits {
        let mut permits = Permits::default();
        if self.next_sequence.is_some() {
            // Waiters are in deadline order.
            let waiters = self.batches.iter_mut().flat_map(|batch| &mut batch.waiters);
            waiters.take_while(|w| w.deadline <= now).for_each(|w| w.complete(Err(sent_error.clone())));
            return permits;
        }
        while let Some(batch) = self.batches.front_mut() {
            permits += batch.expire(now, unsent_error);
            if !batch.waiters.is_empty() {
                break;
            }
            self.batches.pop_front();
        }
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::{
        BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ConfirmSender, SEPARATE_REQUEST_BYTES, SMALL_BYTES,
    };
    use super::*;
    use crate::message::Receipt;
    use bytes::Bytes;
    use prost::Message as _;
    use quorate_types::{Reason, Refusal};
    use std::time::Duration;
    use tokio::sync::oneshot;

    #[test]
    fn mandatory_messages_have_separate_outcomes_except_in_a_commit() {
        let deadline = Instant::now();
        for (mandatory, parts) in [(false, 1), (true, 3)] {
            let mut queue = Queue::new(mandatory);
            let confirmations: Vec<_> = (0..3).map(|_| put(&mut queue, "a", 1, deadline)).collect();
            let request = queue.take().unwrap().request();
            assert_eq!((request.mandatory, 1 + request.extra_topics.len()), (mandatory, parts));
            assert!(
                request
                    .extra_topics
                    .iter()
                    .all(|more| more.mandatory == mandatory && more.messages.len() == 1)
            );
            drop(confirmations);
            let confirmation = put_commit(&mut queue, &["a", "a", "b"], deadline);
            let request = queue.take().unwrap().request();
            assert_eq!(
                (request.mandatory, request.messages.len(), request.extra_topics.len()),
                (mandatory, 2, 1)
            );
            drop(confirmation);
            // For a producer, the messages of one sequence number are refused together.
            let mut queue = Queue::for_producer(0, mandatory);
            let (confirm, confirmation) = oneshot::channel();
            let waiter = Waiter::new(2, 1, deadline, ConfirmSender::Messages(confirm));
            queue.put_numbered(1, "a", &[v1::Message::default(), v1::Message::default()], waiter);
            let request = queue.take().unwrap().request();
            assert_eq!(
                (request.mandatory, request.messages.len(), request.extra_topics.len()),
                (mandatory, 2, 0)
            );
            drop(confirmation);
        }
    }

    #[test]
    fn message_with_id_has_its_own_run() {
        let deadline = Instant::now();
        let message = |id: &str| v1::Message { message_id: id.to_owned(), ..Default::default() };
        let ids = ["", "", "x", "", "", "y", "z"];
        let mut queue = Queue::default();
        let mut confirmations = Vec::new();
        for id in ids {
            let (confirm, confirmed) = oneshot::channel();
            let waiter = Waiter::new(1, 1, deadline, ConfirmSender::Messages(confirm));
            queue.put("a", &[message(id)], 1, waiter);
            confirmations.push(confirmed);
        }
        let (confirm, confirmed) = oneshot::channel();
        let waiter = Waiter::new(7, 1, deadline, ConfirmSender::Commit(confirm));
        let publishes = ids.map(|id| ("a".to_owned(), message(id)));
        queue.put_commit(None, v1::Commit::default(), &publishes, waiter);
        for _ in 0..2 {
            let request = queue.take().unwrap().request();
            let parts = std::iter::once(&request.messages)
                .chain(request.extra_topics.iter().map(|more| &more.messages));
            assert_eq!(parts.map(Vec::len).collect::<Vec<_>>(), [2, 1, 2, 1, 1]);
        }
        drop((confirmations, confirmed));
    }

    fn put(
        queue: &mut Queue,
        topic: &str,
        payload: usize,
        deadline: Instant,
    ) -> oneshot::Receiver<Result<Receipt, PublishError>> {
        let (confirm, confirmed) = oneshot::channel();
        let message = v1::Message { payload: Bytes::from(vec![7; payload]), ..Default::default() };
        let bytes = message.encoded_len();
        let waiter = Waiter::new(1, 1, deadline, ConfirmSender::Messages(confirm));
        queue.put(topic, &[message], bytes, waiter);
        confirmed
    }

    fn sizes(queue: &mut Queue) -> Vec<usize> {
        std::iter::from_fn(|| queue.take()).map(|b| b.messages.len()).collect()
    }

    #[test]
    fn batch_is_limited_by_count_and_bytes() {
        let now = Instant::now();
        let mut queue = Queue::default();
        (0..BATCH_MESSAGES_MAX + 1).for_each(|_| drop(put(&mut queue, "a", 10, now)));
        assert_eq!(sizes(&mut queue), [BATCH_MESSAGES_MAX, 1]);
        (0..40).for_each(|_| drop(put(&mut queue, "a", 60_000, now)));
        assert!(sizes(&mut queue).iter().all(|&n| n * 60_000 <= BATCH_BYTES_MAX));
        [10, SEPARATE_REQUEST_BYTES, 10].into_iter().for_each(|bytes| drop(put(&mut queue, "a", bytes, now)));
        assert_eq!(sizes(&mut queue), [1, 1, 1]);
    }

    #[test]
    fn queued_batch_is_split_as_the_cluster_advises() {
        let mut queue = Queue::default();
        for topic in ["a", "a", "a", "b", "b"] {
            drop(put(&mut queue, topic, 1, Instant::now()));
        }

        queue.limit_requests(2);

        let requests = std::iter::from_fn(|| queue.take()).map(|batch| batch.request());
        let shapes =
            requests.map(|one| format!("{} {}+{}", one.topic, one.messages.len(), one.extra_topics.len()));
        assert_eq!(Vec::from_iter(shapes), ["a 2+0", "a 1+1", "b 1+0"]);
    }

    #[test]
    fn request_keeps_message_order_across_topics() {
        let now = Instant::now();
        let mut queue = Queue::default();
        for (payload, topic) in (1..).zip(["a", "a", "b", "a", "c", "c"]) {
            drop(put(&mut queue, topic, payload, now));
        }
        let mut batch = queue.take().unwrap();
        assert!(queue.is_empty());
        let topics_of = |request: v1::PublishRequest| {
            let first = (request.topic, request.messages);
            let more = request
                .extra_topics
                .into_iter()
                .map(|m| (String::from_utf8(m.topic.to_vec()).unwrap(), m.messages));
            let sizes = |messages: Vec<Bytes>| messages.iter().map(|m| m.len() - 2).collect::<Vec<_>>();
            let all = std::iter::once(first).chain(more);
            all.map(|(topic, messages)| (topic, sizes(messages))).collect::<Vec<_>>()
        };
        let expected = [("a", vec![1, 2]), ("b", vec![3]), ("a", vec![4]), ("c", vec![5, 6])];
        assert_eq!(topics_of(batch.request()), expected.map(|(topic, sizes)| (topic.to_owned(), sizes)));
        // Expiring messages also removes their topics from the request.
        batch.waiters.iter_mut().skip(4).for_each(|waiter| waiter.deadline += Duration::from_secs(9));
        let error = PublishError::NotSent { after: Duration::from_secs(1), last: None };
        assert_eq!(batch.expire(now, &error), Permits { messages: 4, bytes: 4 });
        assert_eq!(topics_of(batch.request()), [("c".to_owned(), vec![5, 6])]);
    }

    #[test]
    fn each_topic_has_its_own_outcome() {
        let now = Instant::now();
        let mut queue = Queue::default();
        let topics = ["a", "a", "nowhere", "b", "b", "b"];
        let waiters: Vec<_> = topics.iter().map(|topic| put(&mut queue, topic, 1, now)).collect();
        let refused = PublishError::Refused(Refusal::new(Reason::TopicNotFound, "no"));
        let at = |first_offset| Ok(v1::Receipt { first_offset, ..Default::default() });
        let outcomes = [at(7), Err(refused.clone()), at(40)];
        assert_eq!(queue.take().unwrap().complete_each(outcomes), Permits { messages: 6, bytes: 6 });
        let results: Vec<_> =
            waiters.into_iter().map(|mut w| w.try_recv().unwrap().map(|receipt| receipt.offset)).collect();
        assert_eq!(results, [Ok(7), Ok(8), Err(refused), Ok(40), Ok(41), Ok(42)]);
    }

    fn put_commit(
        queue: &mut Queue,
        topics: &[&str],
        deadline: Instant,
    ) -> oneshot::Receiver<Result<Vec<Receipt>, PublishError>> {
        let (confirm, confirmed) = oneshot::channel();
        let publishes: Vec<_> = topics.iter().map(|t| ((*t).to_owned(), v1::Message::default())).collect();
        let count = u32::try_from(topics.len().max(1)).unwrap();
        let waiter = Waiter::new(count, 1, deadline, ConfirmSender::Commit(confirm));
        queue.put_commit(None, v1::Commit::default(), &publishes, waiter);
        confirmed
    }

    #[test]
    fn commit_is_a_separate_request_with_a_receipt_per_topic() {
        let now = Instant::now();
        let mut queue = Queue::default();
        drop(put(&mut queue, "a", 1, now));
        let mut confirmation = put_commit(&mut queue, &["a", "a", "b"], now);
        let mut only_settles = put_commit(&mut queue, &[], now);
        drop(put(&mut queue, "a", 1, now));
        let batches: Vec<Batch> = std::iter::from_fn(|| queue.take()).collect();
        let sizes: Vec<_> = batches.iter().map(|b| (b.messages.len(), b.outcome_count())).collect();
        assert_eq!(sizes, [(1, 1), (3, 2), (0, 1), (1, 1)]);
        let commits: Vec<_> = batches.iter().map(|b| b.request().commit.is_some()).collect();
        assert_eq!(commits, [false, true, true, false]);
        let mut batches = batches.into_iter().skip(1);
        let at = |first_offset, count| Ok(v1::Receipt { first_offset, count, ..Default::default() });
        assert_eq!(
            batches.next().unwrap().complete_each([at(7, 2), at(0, 1)]),
            Permits { messages: 3, bytes: 1 }
        );
        let receipts = confirmation.try_recv().unwrap().unwrap();
        assert_eq!(receipts.iter().map(|r| (r.offset, r.count)).collect::<Vec<_>>(), [(7, 2), (0, 1)]);
        let refused = PublishError::Refused(Refusal::new(Reason::StaleLease, "no"));
        assert_eq!(batches.next().unwrap().fail_all(&refused), Permits { messages: 1, bytes: 1 });
        assert_eq!(only_settles.try_recv().unwrap(), Err(refused));
    }

    #[test]
    fn unsent_commit_expires() {
        let now = Instant::now();
        let mut queue = Queue::default();
        let mut confirmations = [put_commit(&mut queue, &["a"], now), put_commit(&mut queue, &[], now)];
        let error = PublishError::NotSent { after: Duration::from_secs(1), last: None };
        assert_eq!(queue.expire(now, &error, &error), Permits { messages: 2, bytes: 2 });
        assert!(
            queue.is_empty() && confirmations.iter_mut().all(|t| t.try_recv().unwrap() == Err(error.clone()))
        );
    }

    #[test]
    fn small_batch_can_grow_until_full_or_closed() {
        let now = Instant::now();
        let mut queue = Queue::default();
        assert!(!queue.is_small(), "the queue is empty");
        let mut confirmations = vec![put(&mut queue, "a", 1, now)];
        assert!(queue.is_small());
        queue.closed = true;
        assert!(!queue.is_small());
        queue.closed = false;
        confirmations.push(put(&mut queue, "a", SMALL_BYTES, now));
        assert!(!queue.is_small());
        queue.take();
        let committed = put_commit(&mut queue, &["a"], now);
        assert!(!queue.is_small(), "a commit is a request of its own");
        drop((confirmations, committed));
    }

    #[test]
    fn unsent_message_expires() {
        let now = Instant::now();
        let mut queue = Queue::default();
        let mut early = put(&mut queue, "a", 1, now);
        let mut late = put(&mut queue, "a", 2, now + Duration::from_secs(9));
        let error = PublishError::NotSent { after: Duration::from_secs(1), last: None };
        assert_eq!(queue.expire(now, &error, &error), Permits { messages: 1, bytes: 1 });
        assert_eq!(early.try_recv().unwrap(), Err(error));
        assert!(late.try_recv().is_err());
        let batch = queue.take().unwrap();
        assert_eq!(batch.messages[0].len(), 2 + 2, "the second one is left");
    }

    #[test]
    fn each_waiter_gets_the_offset_of_its_own_message() {
        let now = Instant::now();
        let mut queue = Queue::default();
        let waiters: Vec<_> = (0..3).map(|_| put(&mut queue, "a", 1, now)).collect();
        let receipt = v1::Receipt { first_offset: 40, count: 3, ..Default::default() };
        assert_eq!(queue.take().unwrap().complete_each([Ok(receipt)]), Permits { messages: 3, bytes: 3 });
        let offsets: Vec<_> =
            waiters.into_iter().map(|mut w| w.try_recv().unwrap().unwrap().offset).collect();
        assert_eq!(offsets, [40, 41, 42]);
    }
}
