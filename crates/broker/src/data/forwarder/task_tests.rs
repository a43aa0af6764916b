//! Tests of the forwarder's task, in which the test plays the leader.
use super::super::handle::{Completion, Numbering, Operation};
use super::super::test_support::{Fixture, TEST_TIMEOUT, remote};
use super::*;
use bytes::Bytes;
use quorate_machine::{RenderedReply, SessionOp};
use quorate_types::BootId;
use tokio::sync::oneshot;
use tokio::time::timeout;

fn sequence(request: &Request) -> u64 {
    match request.envelope.origin {
        Origin::Session { sequence, .. } => sequence,
        Origin::Unnumbered => panic!("{request:?} has no number"),
    }
}

async fn await_reply(answer: oneshot::Receiver<Completion>) -> RenderedReply {
    timeout(TEST_TIMEOUT, answer).await.unwrap().unwrap().reply
}

#[tokio::test(start_paused = true)]
async fn broken_link_is_replaced_and_operations_are_resent_in_order() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let answers = [fixture.submit(), fixture.submit(), fixture.submit()];
    for n in 1..=3 {
        assert_eq!(sequence(&link.request().await), n);
    }
    link.disconnect();
    let mut link = fixture.link().await;
    for (n, answer) in (1..=3).zip(answers) {
        let request = link.request().await;
        assert_eq!(sequence(&request), n);
        link.answer(request.id, Outcome::Replied(Ok(Answer::Done)));
        assert_eq!(await_reply(answer).await, Ok(Answer::Done));
    }
}

#[tokio::test(start_paused = true)]
async fn operation_that_the_version_of_the_group_lacks_is_not_sent_and_uses_no_number() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let tick = || Operation::of_gateway(Op::Tick);

    *fixture.routes.machine_version.lock() = Op::Tick.since() - 1;
    let waiting = fixture.forwarder.submit_when_room(tick(), Instant::now() + TEST_TIMEOUT).await;
    for refused in [fixture.forwarder.submit(tick()), fixture.forwarder.submit_while_awaited(tick()), waiting]
    {
        assert_eq!(refused.unwrap_err().reason, Reason::Upgrading);
    }

    *fixture.routes.machine_version.lock() = Op::Tick.since();
    let _answer = fixture.forwarder.submit(tick()).unwrap();
    assert_eq!(sequence(&link.request().await), 1);
}

#[tokio::test(start_paused = true)]
async fn not_leader_refusal_resends_to_the_new_leader() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let answer = fixture.submit();
    let request = link.request().await;
    *fixture.routes.route.lock() = Some(remote(3));
    link.answer(request.id, Outcome::Retry(Refusal::new(Reason::NotLeader, "test")));
    let mut link = fixture.link().await;
    assert_eq!(link.route, remote(3));
    let again = link.request().await;
    assert_eq!(again, request);
    link.answer(again.id, Outcome::Replied(Ok(Answer::Done)));
    assert_eq!(await_reply(answer).await, Ok(Answer::Done));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leader_moves_the_queue_at_once() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let _answer = fixture.submit();
    let request = link.request().await;
    fixture.set_leader(None);
    fixture.set_leader(Some(remote(3)));
    let mut link = fixture.link().await;
    assert_eq!(link.route, remote(3));
    assert_eq!(link.request().await, request);
}

#[tokio::test(start_paused = true)]
async fn answers_from_a_dropped_link_are_ignored() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut old = fixture.link().await;
    old.open(7).await;
    let mut answer = fixture.submit();
    let request = old.request().await;
    old.disconnect();
    let mut link = fixture.link().await;
    link.request().await;
    old.answer(request.id, Outcome::Replied(Err(Refusal::new(Reason::SessionNotFound, "old"))));
    let _second = fixture.submit();
    // The second operation uses the new link and the old session, so the late answer had no effect.
    assert_eq!(sequence(&link.request().await), 2);
    assert!(answer.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn an_unknown_session_is_replaced_by_one_of_a_newer_boot() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    let first = link.request().await;
    let Op::Session(SessionOp::OpenNodeSession { boot: old, .. }) = first.envelope.op else {
        panic!("{first:?}")
    };
    link.answer(first.id, Outcome::Replied(Ok(Answer::SessionOpened { session: SessionId::new(7) })));
    let answer = fixture.submit();
    let request = link.request().await;
    let gone = Refusal::new(Reason::SessionNotFound, "test");
    link.answer(request.id, Outcome::Replied(Err(gone)));
    let mut link = fixture.link().await;
    let hello = link.request().await;
    let Op::Session(SessionOp::OpenNodeSession { boot, .. }) = hello.envelope.op else { panic!("{hello:?}") };
    assert!(boot > old);
    link.answer(hello.id, Outcome::Replied(Ok(Answer::SessionOpened { session: SessionId::new(8) })));
    let again = link.request().await;
    assert_eq!(again.envelope.origin, Origin::Session { session: SessionId::new(8), sequence: 1 });
    link.answer(again.id, Outcome::Replied(Ok(Answer::Done)));
    assert_eq!(await_reply(answer).await, Ok(Answer::Done));
    assert_eq!(*fixture.forwarder.session().borrow(), Some(SessionId::new(8)));
}

#[tokio::test(start_paused = true)]
async fn boot_id_is_raised_above_the_one_the_group_knows() {
    let mut fixture = Fixture::new(None);
    *fixture.routes.newest_boot.lock() = Some(BootId::new(1_000_000));
    fixture.set_leader(Some(remote(2)));
    let hello = fixture.link().await.request().await;
    let Op::Session(SessionOp::OpenNodeSession { boot, .. }) = hello.envelope.op else { panic!("{hello:?}") };
    assert!(boot > BootId::new(1_000_000));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_the_leader_does_not_know_is_renewed_once() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let mut session = fixture.forwarder.session();
    timeout(TEST_TIMEOUT, session.wait_for(|s| *s == Some(SessionId::new(7)))).await.unwrap().unwrap();
    fixture.forwarder.renew(SessionId::new(7));
    let mut link = fixture.link().await;
    link.open(8).await;
    timeout(TEST_TIMEOUT, session.wait_for(|s| *s == Some(SessionId::new(8)))).await.unwrap().unwrap();
    fixture.forwarder.renew(SessionId::new(7));
    let _answer = fixture.submit();
    assert_eq!(
        link.request().await.envelope.origin,
        Origin::Session { session: SessionId::new(8), sequence: 1 }
    );
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_call_is_answered_at_its_deadline_and_its_operation_stays() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let operation = Operation::new(Numbering::Gateway, Op::Tick, Rope::new());
    let deadline = Instant::now() + Duration::from_secs(1);
    let answer = fixture.forwarder.call(operation, deadline).await.unwrap();
    assert_eq!(answer.reply.unwrap_err().reason, Reason::NoQuorum);
    let first = link.request().await;
    link.disconnect();
    let mut link = fixture.link().await;
    assert_eq!(link.request().await, first);
}

#[tokio::test(start_paused = true)]
async fn silent_link_is_replaced() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let _answer = fixture.submit();
    let request = link.request().await;
    let mut link = fixture.link().await;
    assert_eq!(link.request().await, request);
}

#[tokio::test(start_paused = true)]
async fn link_gets_more_time_for_a_large_message() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;
    let fragment = Bytes::from(vec![0; 500_000]).into();
    let sent_at = Instant::now();

    let _answer =
        fixture.forwarder.submit(Operation { fragment, ..Operation::of_gateway(Op::Tick) }).unwrap();
    fixture.link().await;

    assert_eq!(sent_at.elapsed().as_secs(), 11);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_refuses_as_overloaded() {
    let fixture = Fixture::new(None);
    let operation = || Operation::new(Numbering::Gateway, Op::Tick, Rope::new());
    let mut answers = Vec::new();
    let refusal = loop {
        match fixture.forwarder.submit(operation()) {
            Ok(answer) => answers.push(answer),
            Err(refusal) => break refusal,
        }
        assert!(answers.len() < 1_000);
    };
    assert_eq!(refusal.reason, Reason::Overloaded);
}

#[tokio::test(start_paused = true)]
async fn waiting_caller_is_never_refused_and_keeps_its_order() {
    let mut fixture = Fixture::new(Some(remote(2)));
    let forwarder = fixture.forwarder.clone();
    let fragment = |number: u8| Rope::from(Bytes::from(vec![number; 100 << 10]));
    let caller = tokio::spawn(async move {
        for number in 0..100 {
            let operation = Operation { fragment: fragment(number), ..Operation::of_gateway(Op::Tick) };
            drop(forwarder.submit_when_room(operation, Instant::now() + TEST_TIMEOUT).await.unwrap());
        }
    });

    let mut link = fixture.link().await;
    link.open(7).await;
    for number in 0..100 {
        let request = link.request().await;
        assert_eq!(request.fragment, fragment(number));
        link.answer(request.id, Outcome::Replied(Ok(Answer::Done)));
    }

    caller.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn waiting_callers_leave_room_for_callers_that_do_not_wait() {
    let fixture = Fixture::new(None);
    let deadline = Instant::now() + TEST_TIMEOUT;

    let refusal = loop {
        if let Err(refusal) =
            fixture.forwarder.submit_when_room(Operation::of_gateway(Op::Tick), deadline).await
        {
            break refusal;
        }
    };

    assert_eq!(refusal.reason, Reason::Overloaded);
    assert!(Instant::now() >= deadline);
    assert!(fixture.forwarder.submit(Operation::of_gateway(Op::Tick)).is_ok());
}

#[tokio::test(start_paused = true)]
async fn dropped_answer_channel_is_unavailable_at_once() {
    let (caller, answer) = oneshot::channel();
    drop(caller);
    let deadline = Instant::now() + TEST_TIMEOUT;
    let answer = Fixture::new(None).forwarder.wait_for_answer(answer, deadline, Duration::ZERO).await;
    assert_eq!(answer.reply.unwrap_err().reason, Reason::Unavailable);
    assert!(Instant::now() < deadline);
}

#[tokio::test(start_paused = true)]
async fn wait_ends_only_when_earlier_operations_stop_being_answered() {
    const STALL_MAX: Duration = Duration::from_secs(3);

    let mut fixture = Fixture::new(Some(remote(2)));
    let mut link = fixture.link().await;
    link.open(7).await;

    let earlier = [fixture.submit(), fixture.submit(), fixture.submit()];
    let deadline = Instant::now() + STALL_MAX;
    let served = tokio::spawn(fixture.forwarder.wait_for_answer(fixture.submit(), deadline, STALL_MAX));
    let forgotten = tokio::spawn(fixture.forwarder.wait_for_answer(fixture.submit(), deadline, STALL_MAX));

    for _ in 0..=earlier.len() {
        let request = link.request().await;
        tokio::time::sleep(STALL_MAX / 2).await;
        link.answer(request.id, Outcome::Replied(Ok(Answer::Done)));
    }
    let last_answer = Instant::now();

    assert_eq!(served.await.unwrap().reply, Ok(Answer::Done));
    assert_eq!(forgotten.await.unwrap().reply.unwrap_err().reason, Reason::NoQuorum);
    assert_eq!(last_answer.elapsed().as_secs(), STALL_MAX.as_secs());
}

#[tokio::test(start_paused = true)]
async fn stop_fails_queued_operations_as_unavailable() {
    let fixture = Fixture::new(None);
    let answer = fixture.submit();
    fixture.stop.cancel();
    assert_eq!(await_reply(answer).await.unwrap_err().reason, Reason::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn abandoned_client_operations_release_their_budget() {
    let mut fixture = Fixture::new(Some(remote(2)));
    fixture.link().await.open(7).await;
    fixture.set_leader(None);
    let all = fixture.node_budget.available_permits();
    let publish = |sequence| {
        let numbering = Numbering::Client { session: SessionId::new(5), sequence };
        let operation = Operation::new(numbering, Op::Tick, Bytes::from(vec![7; 1_000]).into());
        fixture.forwarder.submit(operation).unwrap()
    };
    let (gone, waits) = (publish(1), publish(2));
    drop(gone);
    assert!(fixture.node_budget.available_permits() < all - 2_000);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let taken = all - fixture.node_budget.available_permits();
    assert!((1_000..2_000).contains(&taken), "{taken} bytes are held for the one awaited operation");
    drop(waits);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(fixture.node_budget.available_permits(), all);
}
