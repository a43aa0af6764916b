//! Tests of ordering, sequence numbers and resending in the forwarder's queue.
use super::*;
use crate::data::forwarder::budget::Budget;
use crate::data::forwarder::{ForwarderOptions, Operation};
use quorate_machine::Answer;
use quorate_machine::{ConsumerMode, VhostOp};
use quorate_types::ConsumerId;
use std::sync::Arc;
use tokio::sync::Semaphore;

const SESSION: SessionId = SessionId::new(7);

/// Queues an operation and returns the receiver for its answer.
fn push(queue: &mut Queue, numbering: Numbering, op: Op) -> oneshot::Receiver<Completion> {
    push_with_policy(queue, numbering, op, OnCallerGone::Send)
}

fn push_with_policy(
    queue: &mut Queue,
    numbering: Numbering,
    op: Op,
    on_caller_gone: OnCallerGone,
) -> oneshot::Receiver<Completion> {
    let (caller, answer) = oneshot::channel();
    let operation = Operation::new(numbering, op, Rope::new());
    let budget = Budget::new(&ForwarderOptions::default(), Arc::new(Semaphore::new(1 << 20)));
    let permits = budget.try_acquire(&operation).unwrap();
    queue.push(Command { operation, on_caller_gone, caller, permits });
    answer
}

fn push_gateway_op(queue: &mut Queue) -> oneshot::Receiver<Completion> {
    push(queue, Numbering::Gateway, Op::Tick)
}

fn push_client_op(queue: &mut Queue, sequence: u64) -> oneshot::Receiver<Completion> {
    push(queue, Numbering::Client { session: SessionId::new(99), sequence }, Op::Tick)
}

fn send_all(queue: &mut Queue) -> Vec<(u64, Origin)> {
    std::iter::from_fn(|| queue.send_next()).map(|(id, envelope, _)| (id, envelope.origin)).collect()
}

fn numbered(session: SessionId, sequence: u64) -> Origin {
    Origin::Session { session, sequence }
}

fn refused(reason: Reason) -> Outcome {
    Outcome::Replied(Err(Refusal::new(reason, "test")))
}

fn done() -> Outcome {
    Outcome::Replied(Ok(Answer::Done))
}

fn open() -> Queue {
    let mut queue = Queue::default();
    queue.session_opened(SESSION);
    queue
}

#[test]
fn nothing_is_sent_before_the_session_is_open() {
    let mut queue = Queue::default();
    let _answers = [push_gateway_op(&mut queue), push_client_op(&mut queue, 1)];
    assert!(queue.send_next().is_none());
    queue.session_opened(SESSION);
    assert_eq!(send_all(&mut queue).len(), 2);
}

#[test]
fn operation_for_one_session_is_not_sent_in_the_next() {
    let mut queue = open();
    let mut lost = push(&mut queue, Numbering::GatewaySession(SESSION), Op::Tick);
    assert_eq!(send_all(&mut queue), [(0, numbered(SESSION, 1))]);
    queue.link_lost();
    let mut later = push(&mut queue, Numbering::GatewaySession(SESSION), Op::Tick);

    queue.session_lost();
    queue.session_opened(SessionId::new(8));

    assert_eq!(send_all(&mut queue), []);
    assert_eq!(lost.try_recv().unwrap().reply.unwrap_err().reason, Reason::NoQuorum);
    assert_eq!(later.try_recv().unwrap().reply.unwrap_err().reason, Reason::Unavailable);
}

#[test]
fn an_operation_whose_caller_has_gone_is_not_sent_late() {
    let mut queue = Queue::default();
    let gone = push_with_policy(&mut queue, Numbering::Gateway, Op::Tick, OnCallerGone::Discard);
    let _waits = push_with_policy(&mut queue, Numbering::Gateway, Op::Tick, OnCallerGone::Discard);
    drop(gone);
    drop(push_gateway_op(&mut queue));
    queue.session_opened(SESSION);
    // The second is still awaited. The third is not, but is sent regardless of its caller.
    assert_eq!(send_all(&mut queue), [(1, numbered(SESSION, 1)), (2, numbered(SESSION, 2))]);
    // A sent operation stays queued even without a caller, because it may have been applied.
    let sent = push_with_policy(&mut queue, Numbering::Gateway, Op::Tick, OnCallerGone::Discard);
    assert_eq!(send_all(&mut queue), [(3, numbered(SESSION, 3))]);
    drop(sent);
    queue.link_lost();
    assert_eq!(send_all(&mut queue).len(), 3);
    // Operations that may have been applied are not sent again in the next session.
    queue.session_lost();
    queue.session_opened(SessionId::new(8));
    assert_eq!(send_all(&mut queue), []);
}

#[test]
fn abandoned_client_operations_are_removed_behind_a_waiting_one() {
    let mut queue = open();
    let first = push_gateway_op(&mut queue);
    (1..=3).for_each(|sequence| drop(push_client_op(&mut queue, sequence)));
    queue.discard_abandoned();
    assert_eq!(queue.len(), 1);
    assert_eq!(send_all(&mut queue).len(), 1);
    drop(first);
}

#[test]
fn operations_are_sent_again_in_order_under_the_same_numbers() {
    let mut queue = open();
    let _answers = [push_gateway_op(&mut queue), push_client_op(&mut queue, 41), push_gateway_op(&mut queue)];
    let first = send_all(&mut queue);
    let origins: Vec<Origin> = first.iter().map(|(_, origin)| *origin).collect();
    assert_eq!(origins, [numbered(SESSION, 1), numbered(SessionId::new(99), 41), numbered(SESSION, 2)]);
    queue.link_lost();
    assert_eq!(send_all(&mut queue), first);
}

#[test]
fn answered_operation_is_not_resent() {
    let mut queue = open();
    let mut answers = [push_gateway_op(&mut queue), push_gateway_op(&mut queue), push_gateway_op(&mut queue)];
    let sent = send_all(&mut queue);
    assert_eq!(queue.answer(sent[1].0, done()), NextStep::Continue);
    assert!(answers[1].try_recv().is_ok());
    queue.link_lost();
    let again: Vec<u64> = send_all(&mut queue).iter().map(|(id, _)| *id).collect();
    assert_eq!(again, [sent[0].0, sent[2].0]);
}

#[test]
fn a_gap_behind_an_unanswered_operation_is_filled_by_sending_again() {
    let mut queue = open();
    let _answers = [push_client_op(&mut queue, 1), push_client_op(&mut queue, 2)];
    let sent = send_all(&mut queue);
    assert!(matches!(queue.answer(sent[1].0, refused(Reason::SequenceGap)), NextStep::Resend(_)));
}

#[test]
fn client_sequence_gap_is_returned_to_the_client() {
    let mut queue = open();
    let _other = push_gateway_op(&mut queue);
    let mut answer = push_client_op(&mut queue, 5);
    let sent = send_all(&mut queue);
    assert_eq!(queue.answer(sent[1].0, refused(Reason::SequenceGap)), NextStep::Continue);
    assert_eq!(answer.try_recv().unwrap().reply.unwrap_err().reason, Reason::SequenceGap);
}

#[test]
fn session_loss_fails_unknown_operations_and_renumbers_the_rest() {
    let mut queue = open();
    let mut unknown = push_gateway_op(&mut queue);
    send_all(&mut queue);
    queue.link_lost();
    let mut certain = push_gateway_op(&mut queue);
    let sent = send_all(&mut queue);
    assert_eq!(queue.answer(sent[0].0, refused(Reason::SessionNotFound)), NextStep::OpenSession);
    queue.session_lost();
    assert_eq!(unknown.try_recv().unwrap().reply.unwrap_err().reason, Reason::NoQuorum);
    assert!(certain.try_recv().is_err());
    let next = SessionId::new(8);
    queue.session_opened(next);
    assert_eq!(send_all(&mut queue), [(sent[1].0, numbered(next, 1))]);
}

#[test]
fn unknown_client_session_is_returned_to_the_client() {
    let mut queue = open();
    let mut answer = push_client_op(&mut queue, 1);
    let sent = send_all(&mut queue);
    assert_eq!(queue.answer(sent[0].0, refused(Reason::SessionNotFound)), NextStep::Continue);
    assert_eq!(answer.try_recv().unwrap().reply.unwrap_err().reason, Reason::SessionNotFound);
}

#[test]
fn rule_8_resent_operation_of_ended_session_has_unknown_outcome() {
    for ended in [Reason::SessionNotFound, Reason::ProducerFenced, Reason::ProducerExpired] {
        let mut queue = open();
        let mut answers = [push_client_op(&mut queue, 1), push_client_op(&mut queue, 2)];
        queue.send_next();
        // A leader applied it and died before answering. The session ended before the next leader was elected.
        queue.link_lost();
        let sent = send_all(&mut queue);
        for (id, _) in &sent {
            assert_eq!(queue.answer(*id, refused(ended)), NextStep::Continue);
        }
        let reasons = answers.each_mut().map(|answer| answer.try_recv().unwrap().reply.unwrap_err().reason);
        assert_eq!(reasons, [Reason::NoQuorum, ended]);
    }
}

#[test]
fn rule_8_operation_in_flight_at_gateway_session_loss_has_unknown_outcome() {
    let mut queue = open();
    let _own = push_gateway_op(&mut queue);
    let mut sent = push_client_op(&mut queue, 1);
    let first = send_all(&mut queue);
    let mut waiting = push_client_op(&mut queue, 2);
    assert_eq!(queue.answer(first[0].0, refused(Reason::SessionNotFound)), NextStep::OpenSession);
    // The client's operation was applied, but its answer arrives on a link that has been dropped.
    queue.session_lost();
    queue.session_opened(SessionId::new(8));
    for (id, _) in &send_all(&mut queue)[1..] {
        assert_eq!(queue.answer(*id, refused(Reason::ProducerFenced)), NextStep::Continue);
    }
    let reason =
        |answer: &mut oneshot::Receiver<Completion>| answer.try_recv().unwrap().reply.unwrap_err().reason;
    assert_eq!(reason(&mut sent), Reason::NoQuorum);
    assert_eq!(reason(&mut waiting), Reason::ProducerFenced);
}

#[test]
fn operations_of_stale_consumers_are_answered_locally() {
    let mut queue = open();
    let old = ConsumerId { session: SessionId::new(3), number: 1 };
    let mut settle = push(
        &mut queue,
        Numbering::Gateway,
        Op::Vhost(VhostOp::Settle { consumer: old, settlements: vec![] }),
    );
    let mut detach = push(
        &mut queue,
        Numbering::Gateway,
        Op::Vhost(VhostOp::Detach { consumer: old, written: 0, is_lost: false }),
    );
    assert!(queue.send_next().is_none());
    assert_eq!(settle.try_recv().unwrap().reply.unwrap_err().reason, Reason::ConsumerNotFound);
    assert_eq!(detach.try_recv().unwrap().reply, Ok(Answer::Done));
    assert_eq!(queue.len(), 0);
}

#[test]
fn an_attach_belongs_to_the_session_in_which_it_is_sent() {
    let mut queue = open();
    let name = quorate_types::QueueName::parse("s").unwrap();
    let consumer = ConsumerId { session: SessionId::NONE, number: 4 };
    let mut answer = push(
        &mut queue,
        Numbering::Gateway,
        Op::Vhost(VhostOp::Attach {
            consumer,
            queue: name,
            credit: 1,
            priority: 0,
            identity: None,
            mode: ConsumerMode::Normal,
            held: Vec::new(),
        }),
    );
    let (id, envelope, _) = queue.send_next().unwrap();
    let Op::Vhost(VhostOp::Attach { consumer, .. }) = envelope.op else { panic!("{envelope:?}") };
    assert_eq!(consumer, ConsumerId { session: SESSION, number: 4 });
    queue.answer(id, done());
    assert_eq!(answer.try_recv().unwrap().session, SESSION);
}

#[test]
fn answer_with_unknown_id_is_ignored() {
    let mut queue = open();
    let _answer = push_gateway_op(&mut queue);
    let sent = send_all(&mut queue);
    assert_eq!(queue.answer(sent[0].0 + 7, refused(Reason::SessionNotFound)), NextStep::Continue);
    assert_eq!(queue.len(), 1);
}

#[test]
fn operations_beyond_the_work_limit_of_an_entry_are_sent_again_in_order() {
    let mut queue = open();
    let mut answers = [(); 3].map(|()| push_gateway_op(&mut queue));
    let sent = send_all(&mut queue);

    assert_eq!(queue.answer(0, done()), NextStep::Continue);
    assert!(matches!(queue.answer(1, refused(Reason::Overloaded)), NextStep::Resend(_)));
    queue.link_lost();

    assert_eq!(send_all(&mut queue), sent[1..]);
    assert_eq!(answers.each_mut().map(|answer| answer.try_recv().is_ok()), [true, false, false]);
}
