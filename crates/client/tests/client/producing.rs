//! Tests for producers: caller-assigned sequence numbers, resuming after a restart, and fencing.

use crate::fake::{FakeNode, Fault};
use futures::future::join_all;
use quorate_client::{
    Client, ClientOptions, Commit, Message, ProducerOptions, PublishError, Reason, Refusal,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(10);

async fn client_of(fake: &FakeNode) -> Client {
    let options = ClientOptions { attempt_timeout: Duration::from_millis(500), ..Default::default() };
    Client::new(&[fake.serve().await], options).unwrap()
}

fn message(text: &str) -> Message {
    Message::new(text.to_owned())
}

fn reason(error: PublishError) -> Reason {
    match error {
        PublishError::Refused(Refusal { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn request_is_resent_with_its_sequence_number() {
    let fake = FakeNode::default();
    fake.state().faults.extend([Fault::ApplyAndDisconnect, Fault::Disconnect]);
    let client = client_of(&fake).await;
    let producer = client.producer("p", ProducerOptions::default()).await.unwrap();
    let mut sent = Vec::new();
    for text in ["a", "b", "c", "d"] {
        sent.push(producer.send("t", [message(text), message(text)]).await.unwrap());
    }
    let numbers: Vec<u64> = sent.iter().map(|sent| sent.sequence()).collect();
    assert_eq!(numbers, [1, 2, 3, 4]);
    let receipts = timeout(TIMEOUT, join_all(sent)).await.unwrap();
    let receipts: Vec<_> = receipts.into_iter().map(Result::unwrap).map(|r| (r.offset, r.count)).collect();
    assert_eq!(receipts, [(0, 2), (2, 2), (4, 2), (6, 2)]);
    let commit = producer.commit(Commit::new().publish("t", message("e"))).await.unwrap();
    assert_eq!(commit[0].offset, 8);
    let state = fake.state();
    assert_eq!(state.stored, ["a", "a", "b", "b", "c", "c", "d", "d", "e"].map(str::as_bytes));
    assert!(
        state.requests.iter().all(|(_, sequence, messages)| *messages == if *sequence == 5 { 1 } else { 2 })
    );
}

#[tokio::test]
async fn reopened_producer_resumes_and_retries_get_original_receipts() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let producer = client.producer("p", ProducerOptions::default()).await.unwrap();
    for text in ["a", "b"] {
        producer.publish("t", [message(text)]).await.unwrap();
    }
    drop(producer);
    let producer = client.producer("p", ProducerOptions::default()).await.unwrap();
    assert_eq!((producer.epoch(), producer.last_sequence()), (2, 2));
    let again = producer.publish_at(2, "t", [message("whatever")]).await.unwrap();
    let first = producer.publish_at(1, "t", [message("whatever")]).await.unwrap();
    let next = producer.publish_at(3, "t", [message("c")]).await.unwrap();
    assert_eq!([first, again, next].map(|r| r.offset), [0, 1, 2]);
    assert_eq!(producer.publish("t", [message("d")]).await.unwrap().offset, 3);
    assert_eq!(fake.state().stored, ["a", "b", "c", "d"].map(str::as_bytes));
}

#[tokio::test]
async fn fenced_producer_fails_permanently() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let fenced = client.producer("p", ProducerOptions::default()).await.unwrap();
    fenced.publish("t", [message("a")]).await.unwrap();
    // "b" is stored, but its response is lost. The producer is then fenced, so "c" is not stored.
    fake.state().faults.extend([Fault::ApplyAndDisconnect]);
    fake.state().fence_next_stream = Some("p".to_owned());
    let unconfirmed = fenced.send("t", [message("b")]).await.unwrap();
    assert_eq!(timeout(TIMEOUT, unconfirmed).await.unwrap(), Err(PublishError::OutcomeUnknown));
    for _ in 0..2 {
        let refused = timeout(TIMEOUT, fenced.publish("t", [message("c")])).await.unwrap();
        assert_eq!(refused.map_err(reason), Err(Reason::ProducerFenced));
    }
    timeout(TIMEOUT, fenced.flush()).await.unwrap();
    assert_eq!(fake.state().producers["p"].1, 2, "the fenced instance must not open the producer again");
    assert_eq!(fake.state().stored, ["a", "b"].map(str::as_bytes));
}

#[tokio::test]
async fn timed_out_request_is_still_sent() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let late = Duration::from_millis(500);
    let options = ProducerOptions { timeout: late, ..ProducerOptions::default() };
    let producer = client.producer("p", options).await.unwrap();
    fake.state().faults.extend([Fault::DropResponse; 3]);
    let mut sent = Vec::new();
    for text in ["a", "b", "c"] {
        sent.push(producer.send("t", [message(text)]).await.unwrap());
    }
    for answer in timeout(TIMEOUT, join_all(sent)).await.unwrap() {
        assert!(matches!(answer, Err(PublishError::TimedOut { after, .. }) if after == late), "{answer:?}");
    }
    timeout(TIMEOUT, producer.flush()).await.unwrap();
    assert_eq!(fake.state().stored, ["a", "b", "c"].map(str::as_bytes));

    // On the first stream, a retry would wait behind the lost responses and time out too.
    let reconnected = async {
        while fake.state().streams < 2 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, reconnected).await.unwrap();

    let first = producer.publish_at(1, "t", [message("a")]).await.unwrap();
    assert_eq!(first.offset, 0, "a retry returns the original receipt");
}

#[tokio::test]
async fn locally_refused_request_uses_no_sequence_number() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let options = ProducerOptions { window_messages: 2, ..ProducerOptions::default() };
    let producer = client.producer("p", options).await.unwrap();
    for sequence in [0, 2] {
        let refused = producer.publish_at(sequence, "t", [message("a")]).await;
        assert_eq!(refused.map_err(reason), Err(Reason::InvalidArgument));
    }
    assert_eq!(producer.publish("t", []).await.map_err(reason), Err(Reason::InvalidArgument));
    let three = ["a", "b", "c"].map(message);
    assert_eq!(producer.publish("t", three).await.map_err(reason), Err(Reason::InvalidArgument));
    assert_eq!(producer.publish("t\n", [message("a")]).await.map_err(reason), Err(Reason::InvalidArgument));
    let receipt = timeout(TIMEOUT, producer.publish_at(1, "t", ["a", "b"].map(message))).await.unwrap();
    assert_eq!(receipt.unwrap().offset, 0, "the reserved window capacity was released");
}

#[tokio::test]
async fn reused_commit_number_returns_the_original_result() {
    let fake = FakeNode::default();
    let client = client_of(&fake).await;
    let producer = client.producer("p", ProducerOptions::default()).await.unwrap();
    let commit = Commit::new().publish("a", message("1")).publish("b", message("2"));
    assert_eq!(producer.commit(commit).await.unwrap().len(), 2);
    let again = client.producer("p", ProducerOptions::default()).await.unwrap();
    let receipt = timeout(TIMEOUT, again.publish_at(1, "a", [message("other")])).await.unwrap();
    assert_eq!(receipt.unwrap().offset, 0);
    let commit = again.send_commit(Some(1), Commit::new().publish("a", message("other"))).await.unwrap();
    assert_eq!(timeout(TIMEOUT, commit).await.unwrap().unwrap().len(), 2);
    assert_eq!(timeout(TIMEOUT, again.publish("a", [message("3")])).await.unwrap().unwrap().offset, 2);
}
