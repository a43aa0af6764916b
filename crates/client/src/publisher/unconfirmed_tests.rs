//! Tests for resending, timeouts and the loss of a session.

use super::super::batch::{ConfirmSender, Waiter};
use super::super::queue::Queue;
use super::*;
use crate::message::Receipt;
use bytes::Bytes;
use quorate_types::Reason;
use std::time::Duration;
use tokio::sync::oneshot;

type Confirmed = oneshot::Receiver<Result<Receipt, PublishError>>;

/// A batch of one message that times out at `deadline`.
fn batch(deadline: Instant) -> (Batch, Confirmed) {
    let (confirm, confirmed) = oneshot::channel();
    let message = v1::Message { payload: Bytes::from_static(b"x"), ..Default::default() };
    let mut queue = Queue::default();
    queue.put("t", &[message], 3, Waiter::new(1, 3, deadline, ConfirmSender::Messages(confirm)));
    (queue.take().unwrap(), confirmed)
}

fn push(unconfirmed: &mut Unconfirmed, deadline: Instant) -> Confirmed {
    let (batch, confirmed) = batch(deadline);
    unconfirmed.push(batch);
    confirmed
}

fn send(unconfirmed: &mut Unconfirmed, count: usize) -> Vec<u64> {
    (0..count).map(|_| unconfirmed.next_request("/").unwrap().sequence).collect()
}

fn error_of(confirmed: &mut Confirmed) -> Option<PublishError> {
    confirmed.try_recv().ok().and_then(Result::err)
}

const AFTER: Duration = Duration::from_secs(1);
const TIMED_OUT: PublishError = PublishError::TimedOut { after: AFTER, last: None };
const NOT_SENT: PublishError = PublishError::NotSent { after: AFTER, last: None };

#[test]
fn batches_sent_on_an_earlier_stream_are_unknown_after_session_loss() {
    let now = Instant::now();
    let mut unconfirmed = Unconfirmed::default();
    unconfirmed.open(SessionId::new(1));
    let mut waiters: Vec<Confirmed> = (0..3).map(|_| push(&mut unconfirmed, now)).collect();
    send(&mut unconfirmed, 2);
    // The stream breaks with two requests in flight. After one is resent, the node reports that the session has ended.
    unconfirmed.rewind();
    send(&mut unconfirmed, 1);
    assert_eq!(unconfirmed.lose_session(), Permits { messages: 2, bytes: 6 });
    let errors: Vec<_> = waiters.iter_mut().map(error_of).collect();
    assert_eq!(errors, [Some(PublishError::OutcomeUnknown), Some(PublishError::OutcomeUnknown), None]);
    unconfirmed.open(SessionId::new(2));
    assert_eq!(send(&mut unconfirmed, 1), [1], "only the unsent batch is sent in the next session");
    assert!(!unconfirmed.has_unsent());
}

#[test]
fn batches_sent_only_after_session_loss_are_resent() {
    let mut unconfirmed = Unconfirmed::default();
    unconfirmed.open(SessionId::new(1));
    let mut waiters: Vec<Confirmed> = (0..2).map(|_| push(&mut unconfirmed, Instant::now())).collect();
    send(&mut unconfirmed, 2);
    assert_eq!(unconfirmed.lose_session(), Permits::default());
    unconfirmed.open(SessionId::new(2));
    assert_eq!(send(&mut unconfirmed, 2), [1, 2]);
    assert!(waiters.iter_mut().all(|w| error_of(w).is_none()));
}

#[test]
fn batch_reported_as_not_sent_is_never_sent() {
    let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(9));
    let mut unconfirmed = Unconfirmed::default();
    unconfirmed.open(SessionId::new(1));
    let mut waiters: Vec<Confirmed> =
        [now, now, later].into_iter().map(|deadline| push(&mut unconfirmed, deadline)).collect();
    send(&mut unconfirmed, 1);
    assert_eq!(unconfirmed.expire(now, &TIMED_OUT, &NOT_SENT), Permits { messages: 1, bytes: 3 });
    let errors: Vec<_> = waiters.iter_mut().map(error_of).collect();
    assert_eq!(errors, [Some(TIMED_OUT), Some(NOT_SENT), None]);
    // The next batch takes over the number of the removed one, so the sequence has no gap.
    assert_eq!(send(&mut unconfirmed, 1), [2]);
    assert!(!unconfirmed.has_unsent());
    push(&mut unconfirmed, later);
    assert_eq!(send(&mut unconfirmed, 1), [3]);
}

#[test]
fn mismatched_response_is_rejected() {
    let mut unconfirmed = Unconfirmed::default();
    unconfirmed.open(SessionId::new(1));
    let _waiters: Vec<Confirmed> = (0..2).map(|_| push(&mut unconfirmed, Instant::now())).collect();
    let error = || PublishError::Refused(Refusal::new(Reason::TopicNotFound, "t"));
    let refused = || Outcomes::All(error());
    assert_eq!(unconfirmed.complete(1, refused()), Err(UnexpectedResponse), "nothing was sent");
    send(&mut unconfirmed, 2);
    assert_eq!(unconfirmed.complete(2, refused()), Err(UnexpectedResponse));
    let two = Outcomes::Each(vec![Err(error()), Err(error())]);
    assert_eq!(unconfirmed.complete(1, two), Err(UnexpectedResponse), "one topic was sent");
    assert_eq!(unconfirmed.complete(1, refused()), Ok(Permits { messages: 1, bytes: 3 }));
}
