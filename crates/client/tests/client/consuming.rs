//! What a consumer promises while its connections break.

use crate::fake::Fake;
use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{
    Client, ClientOptions, Commit, ConsumeError, Consumer, ConsumerOptions, Delivery, Message,
    PublisherOptions, Reason, SettleError,
};
use quorate_wire::v1;
use std::time::Duration;
use tokio::time::timeout;

pub(crate) const SOON: Duration = Duration::from_secs(10);

fn deliveries(first_position: u64, attempt: u32, count: usize) -> v1::Deliveries {
    let messages = vec![Bytes::from_static(b"\x22\x01x"); count];
    let run = v1::Run { topic: "t".into(), first_offset: 100, timestamp_ms: 7, messages };
    v1::Deliveries {
        deliveries: vec![v1::Delivery { first_position, attempt, run: Some(run) }],
        lease_timeout_ms: 60_000,
    }
}

pub(crate) async fn client_of(fake: &Fake) -> Client {
    Client::new(&[fake.serve().await], ClientOptions::default()).unwrap()
}

async fn consumer_of(fake: &Fake) -> Consumer {
    client_of(fake).await.consume("s", ConsumerOptions::default()).await.unwrap()
}

pub(crate) async fn next_of(consumer: &mut Consumer) -> Delivery {
    timeout(SOON, consumer.next()).await.unwrap().unwrap().unwrap()
}

/// A consumer that has taken its first message, and that message.
async fn holding_one(fake: &Fake, credit: u32) -> (Consumer, Delivery) {
    fake.state().deliveries.push_back(deliveries(0, 1, 1));
    let options = ConsumerOptions { credit, ..ConsumerOptions::default() };
    let mut consumer = client_of(fake).await.consume("s", options).await.unwrap();
    let held = next_of(&mut consumer).await;
    (consumer, held)
}

#[tokio::test]
async fn deliveries_come_with_their_places_and_acks_are_merged() {
    let fake = Fake::default();
    fake.state().deliveries.push_back(deliveries(40, 1, 500));
    let mut consumer = consumer_of(&fake).await;
    let mut settling = Vec::new();
    for at in 0..500 {
        let delivery = next_of(&mut consumer).await;
        assert_eq!((delivery.position, delivery.offset, delivery.attempt), (40 + at, 100 + at, 1));
        assert_eq!((&*delivery.topic, &delivery.message.payload[..]), ("t", &b"x"[..]));
        settling.push(delivery.ack());
    }
    assert!(join_all(settling).await.iter().all(Result::is_ok));
    let ranges: usize = fake.state().settles.iter().map(|s| s.settlements.len()).sum();
    assert!(ranges <= 10, "{ranges} ranges for 500 acks");
}

#[tokio::test]
async fn a_nack_that_is_to_wait_too_long_is_refused_and_nothing_else_with_it() {
    let fake = Fake::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 3));
    let mut consumer = consumer_of(&fake).await;
    let (first, second) = (next_of(&mut consumer).await, next_of(&mut consumer).await);
    let week = Duration::from_secs(7 * 24 * 3_600);
    let (acked, late) = (first.ack(), second.nack_after(week + Duration::from_millis(1)));
    assert!(matches!(late.await, Err(SettleError::Refused(r)) if r.reason == Reason::InvalidArgument));
    assert_eq!((acked.await, next_of(&mut consumer).await.nack_after(week).await), (Ok(()), Ok(())));
    let sent: Vec<_> = fake.state().settles.iter().flat_map(|s| s.settlements.clone()).collect();
    assert_eq!(
        sent.iter().map(|s| (s.first, s.delay_ms)).collect::<Vec<_>>(),
        [(0, None), (2, Some(604_800_000))]
    );
}

#[tokio::test]
async fn a_settle_is_answered_though_deliveries_come_that_nobody_takes() {
    let fake = Fake::default();
    let (mut consumer, first) = holding_one(&fake, 1).await;
    // Of a backlog of one each message gives way to the next one, and the credit comes back.
    fake.state().before_settled = (1..=100).map(|position| deliveries(position, 1, 1)).collect();
    assert_eq!(timeout(SOON, first.ack()).await.unwrap(), Ok(()));
    let mut taken = Vec::new();
    while taken.last() != Some(&100) {
        taken.push(next_of(&mut consumer).await.position);
    }
    assert!(taken.len() <= 2, "{taken:?}: nearly all had given way when they could be taken");
    assert_eq!(fake.state().attaches.len(), 1);
}

#[tokio::test]
async fn a_lease_that_is_extended_outlives_those_that_time_out() {
    let fake = Fake::default();
    let (_consumer, long) = holding_one(&fake, 4).await;
    let others = |attempt| (1..=3).map(move |position| deliveries(position, attempt, 1));
    fake.state().before_settled = (1..=3).flat_map(others).collect();
    assert_eq!(long.extend().await, Ok(()));
    assert_eq!(long.ack().await, Ok(()));
    assert_eq!(fake.state().attaches.len(), 1, "it is attached still");
}

#[tokio::test]
async fn a_consumer_attaches_again_and_former_leases_are_not_settled() {
    let fake = Fake::default();
    fake.state().deliveries.extend([deliveries(0, 1, 2), deliveries(0, 2, 2)]);
    let mut consumer = consumer_of(&fake).await;
    let former = next_of(&mut consumer).await;
    let mut attachment = consumer.attachment();
    fake.cut.notify_one();
    timeout(SOON, attachment.wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    assert_eq!(former.ack().await, Err(SettleError::Detached { sent: false }));
    // The second message of the first attachment was not handed out yet, and is not any more.
    let again = next_of(&mut consumer).await;
    assert_eq!((again.position, again.attempt), (0, 2));
    assert_eq!(again.reject().await, Ok(()));
    assert_eq!(fake.state().settles.len(), 1);
}

#[tokio::test]
async fn commit_names_the_attach_that_received_the_message() {
    let fake = Fake::default();
    let (consumer, former) = holding_one(&fake, 1).await;
    fake.cut.notify_one();
    timeout(SOON, consumer.attachment().wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    let publisher = client_of(&fake).await.publisher(PublisherOptions::default());
    let commit = Commit::new().ack(&former).publish("t", Message::new("x"));
    // The fake does not check leases, so only the request matters.
    drop(timeout(SOON, publisher.commit(commit)).await.unwrap());
    let state = fake.state();
    assert_eq!((state.committed[0].epoch, state.attaches[0].epoch, state.attaches[1].epoch), (1, 1, 2));
}

#[tokio::test]
async fn changed_credit_is_sent_and_kept_after_a_reconnect() {
    let fake = Fake::default();
    let (mut consumer, _held) = holding_one(&fake, 1).await;
    fake.state().after_credit.insert(5, deliveries(1, 1, 4));
    consumer.set_credit(0, 5);
    for position in 1..5 {
        assert_eq!(next_of(&mut consumer).await.position, position);
    }
    fake.cut.notify_one();
    timeout(SOON, consumer.attachment().wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    assert_eq!(fake.state().attaches[1].credit, 5);
}

#[tokio::test]
async fn a_consumer_of_a_few_messages_attaches_again_for_those_that_are_left() {
    let fake = Fake::default();
    fake.state().deliveries.extend([deliveries(0, 1, 3), deliveries(1, 2, 2)]);
    let options = ConsumerOptions { messages_max: 3, ..ConsumerOptions::default() };
    let mut consumer = client_of(&fake).await.consume("s", options).await.unwrap();
    assert_eq!(next_of(&mut consumer).await.ack().await, Ok(()));
    let mut attachment = consumer.attachment();
    fake.cut.notify_one();
    timeout(SOON, attachment.wait_for(|a| a.generation == 2)).await.unwrap().unwrap();
    assert_eq!([next_of(&mut consumer).await.position, next_of(&mut consumer).await.position], [1, 2]);
    fake.cut.notify_one();
    assert!(timeout(SOON, consumer.next()).await.unwrap().is_none(), "it has all that it wants");
    let wanted: Vec<u64> = fake.state().attaches.iter().map(|a| a.messages_max).collect();
    assert_eq!(wanted, [3, 2]);
}

#[tokio::test]
async fn a_consumer_that_is_not_attached_hands_out_nothing_of_what_had_come() {
    let fake = Fake::default();
    fake.state().deliveries.extend([deliveries(0, 1, 3), deliveries(0, 2, 3)]);
    let mut consumer = consumer_of(&fake).await;
    let former = next_of(&mut consumer).await;
    let mut attachment = consumer.attachment();
    fake.state().refuse_attach = Some(Reason::Unavailable);
    fake.cut.notify_one();
    timeout(SOON, attachment.wait_for(|a| !a.attached)).await.unwrap().unwrap();
    let late = timeout(Duration::from_millis(100), consumer.next()).await;
    assert!(late.is_err(), "it could not be settled any more: {late:?}");
    let told = timeout(SOON, former.ack()).await.unwrap();
    assert_eq!(told, Err(SettleError::Detached { sent: false }), "at once, and not with the next attachment");
    fake.state().refuse_attach = None;
    let again = next_of(&mut consumer).await;
    assert_eq!((again.position, again.attempt), (0, 2));
}

#[tokio::test]
async fn a_consumer_is_the_same_one_through_all_its_attaches_and_another_one_is_not() {
    let fake = Fake::default();
    let client = client_of(&fake).await;
    let consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let mut attachment = consumer.attachment();
    for generation in 2..4 {
        fake.cut.notify_one();
        timeout(SOON, attachment.wait_for(|a| a.generation == generation)).await.unwrap().unwrap();
    }
    let _other = client.consume("s", ConsumerOptions::default()).await.unwrap();
    let attaches: Vec<(Bytes, u64)> =
        fake.state().attaches.iter().map(|a| (a.identity.clone(), a.epoch)).collect();
    let [first, again, once_more, other] = &attaches[..] else { panic!("{attaches:?}") };
    assert_eq!((first.0.len(), &first.0, &first.0), (16, &again.0, &once_more.0));
    assert!(first.1 < again.1 && again.1 < once_more.1, "{attaches:?}");
    assert_ne!(first.0, other.0);
}

#[tokio::test]
async fn closing_sends_the_last_settles_first() {
    let fake = Fake::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 1));
    let mut consumer = consumer_of(&fake).await;
    let delivery = next_of(&mut consumer).await;
    let nacked = delivery.nack();
    timeout(SOON, consumer.close()).await.unwrap();
    assert_eq!(nacked.await, Ok(()));
    assert_eq!(fake.state().settles[0].settlements[0].verdict, v1::Verdict::Nack as i32);
    assert_eq!(delivery.ack().await, Err(SettleError::Detached { sent: false }), "too late");
}

#[tokio::test]
async fn a_consumer_whose_subscription_is_gone_is_closed_though_a_delivery_was_not_taken() {
    let fake = Fake::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 1));
    let options = ConsumerOptions { credit: 1, ..ConsumerOptions::default() };
    let mut consumer = client_of(&fake).await.consume("s", options).await.unwrap();
    fake.state().before_settled = vec![deliveries(1, 1, 1)];
    assert_eq!(next_of(&mut consumer).await.ack().await, Ok(()));
    let mut attachment = consumer.attachment();
    fake.state().refuse_attach = Some(Reason::SubscriptionNotFound);
    fake.cut.notify_one();
    // The task ends without attaching again.
    assert!(timeout(SOON, attachment.wait_for(|a| a.generation == 2)).await.unwrap().is_err());
    timeout(SOON, consumer.close()).await.unwrap();
}

#[tokio::test]
async fn a_missing_subscription_is_said_at_once_and_a_deleted_one_ends_the_stream() {
    let fake = Fake::default();
    let client = client_of(&fake).await;
    let mut consumer = client.consume("s", ConsumerOptions::default()).await.unwrap();
    fake.state().refuse_attach = Some(Reason::SubscriptionNotFound);
    let missing = client.consume("s", ConsumerOptions::default()).await.err();
    assert!(matches!(missing, Some(ConsumeError::Refused(r)) if r.reason == Reason::SubscriptionNotFound));
    fake.cut.notify_one();
    let ended = timeout(SOON, consumer.next()).await.unwrap();
    assert!(matches!(ended, Some(Err(ConsumeError::Refused(r))) if r.reason == Reason::SubscriptionNotFound));
    assert!(timeout(SOON, consumer.next()).await.unwrap().is_none());
}

pub(crate) fn sent_with(fake: &Fake, verdict: v1::Verdict) -> Vec<u64> {
    let state = fake.state();
    let settlements = state.settles.iter().flat_map(|settle| &settle.settlements);
    settlements.filter(|s| s.verdict() == verdict).flat_map(|s| s.first..=s.last).collect()
}

#[tokio::test]
async fn close_releases_prefetched_messages_and_those_still_in_flight() {
    let fake = Fake::default();
    fake.state().deliveries.push_back(deliveries(0, 1, 3));
    fake.state().before_settled = vec![deliveries(3, 1, 2)];
    let mut consumer = consumer_of(&fake).await;
    next_of(&mut consumer).await;
    timeout(SOON, consumer.close()).await.unwrap();
    assert_eq!(sent_with(&fake, v1::Verdict::Release), [1, 2, 3, 4]);
}

#[tokio::test]
async fn leases_of_prefetched_messages_are_extended_when_the_application_takes_the_next() {
    let fake = Fake::default();
    fake.state().deliveries.push_back(v1::Deliveries { lease_timeout_ms: 1, ..deliveries(0, 1, 1_000) });
    let mut consumer = consumer_of(&fake).await;
    while !sent_with(&fake, v1::Verdict::Extend).contains(&999) {
        next_of(&mut consumer).await.ack().await.unwrap();
    }
}
