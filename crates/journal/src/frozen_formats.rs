//! Tests that frames and searches keep their released formats.

use crate::codec::{Frame, PlaceId, Record, append, bucket_of, hash_id, hash_routing_key, hash_text};
use crate::{Gap, Position, Search, Step, Story, Target};
use quorate_fuzz::frozen_format;
use quorate_machine::{Attempt, Cause, EventKind, MessageRef};
use quorate_types::{ConsumerId, GroupId, Millis, QueueId, SessionId, TopicId};
use std::borrow::Cow;

const MESSAGE: MessageRef = MessageRef { topic: TopicId::new(2), offset: 5_000 };
const CONSUMER: ConsumerId = ConsumerId { session: SessionId::new(6), number: 7 };
const FIRST: Position = Position { index: 10, at: Millis::new(1_000) };
const LAST: Position = Position { index: 12, at: Millis::new(1_300) };

/// The number of causes in release 0.1.0.
const RELEASED_CAUSES: usize = 20;

/// Every kind of event, and every cause.
fn events() -> Vec<EventKind> {
    let attempt = Attempt { number: 3, consumer: Some(CONSUMER), is_auto_acked: true };

    let mut events = vec![
        EventKind::Published { fragment: 4, is_duplicate: true },
        EventKind::Forwarded(MESSAGE),
        EventKind::Unrouted("key".to_owned()),
        EventKind::Enqueued,
        EventKind::Requeued(attempt),
        EventKind::Died(Cause::Rejected, attempt),
        EventKind::Redriven,
        EventKind::Removed(Cause::Acked, attempt),
    ];

    // The name before each cause ties it to its number.
    for cause in &Cause::ALL[..RELEASED_CAUSES] {
        events.extend([EventKind::Unrouted(format!("{cause:?}")), EventKind::Declined(*cause)]);
    }
    events
}

fn records() -> Vec<Record<'static>> {
    let place = PlaceId::Queue(QueueId::new(6));
    let event = |kind| Record::Event { first: MESSAGE, count: 2, place, kind: Cow::Owned(kind) };

    let mut records = vec![
        Record::Entry { entries: 1, millis: 200 },
        Record::PlaceName(PlaceId::Topic(MESSAGE.topic), "orders"),
        Record::ConsumerName(CONSUMER, "billing-7"),
        Record::Id(1),
        Record::Text("key"),
        Record::RoutingKey { from: 1, text: 0 },
        Record::Publisher(1),
    ];
    records.extend(events().into_iter().map(event));
    records
}

fn hashes() -> [[u8; 8]; 3] {
    [hash_id(b"id"), hash_routing_key("orders", b"key"), hash_text(b"publisher")]
}

frozen_format!(
    journal_frame,
    write: || {
        let mut encoded = Vec::new();
        records().iter().for_each(|record| append(&mut encoded, record));

        let buckets = [bucket_of(MESSAGE)];
        Frame { first: FIRST, last: LAST, hashes: &hashes(), buckets: &buckets, records: &encoded }.encode().to_vec()
    },
    read: |bytes| {
        let frame = Frame::decode_all(bytes).next().unwrap();

        assert_eq!((frame.first, frame.last), (FIRST, LAST));
        assert_eq!((frame.hashes, frame.buckets), (&hashes()[..], &[bucket_of(MESSAGE)][..]));
        assert_eq!(format!("{:?}", Vec::from_iter(frame.records())), format!("{:?}", records()));
    },
);

fn search() -> Search {
    let step = Step {
        position: FIRST,
        message: MESSAGE,
        place: "billing".to_owned(),
        is_queue: true,
        kind: EventKind::Enqueued,
        routing_key: Some("key".to_owned()),
        publisher: "shop".to_owned(),
    };

    let mut search = Search::new(GroupId::new(3), 4, Target::Message(MESSAGE), Millis::new(900));
    search.until = Some(Millis::new(2_000));
    search.next = FIRST;
    search.end = LAST;
    search.stories.push_back(Story { steps: vec![step], omitted_steps: 8, copies: vec![MESSAGE] });
    search.gaps.push(Gap { from: Millis::new(910), until: Millis::new(920) });
    search.consumer_names.insert(CONSUMER, "billing-7".to_owned());
    search
}

frozen_format!(
    journal_search,
    write: || search().encode().to_vec(),
    read: |bytes| assert_eq!(format!("{:?}", Search::decode(bytes).unwrap()), format!("{:?}", search())),
);
