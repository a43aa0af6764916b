//! Tests of the validation and encoding of publish requests.

use super::*;
use bytes::Bytes;
use prost::Message as _;
use quorate_broker::Config;
use quorate_machine::{Op, VhostOp, block};
use quorate_types::Reason;

fn encode_request(request: &v1::PublishRequest) -> Result<EncodedPublish, Refusal> {
    let limits = RequestLimits::new(&Config::default());
    encode(request, &limits, &BTreeMap::new())
}

fn encoded(routing_key: &str, payload: usize) -> Bytes {
    let message = v1::Message {
        routing_key: routing_key.into(),
        payload: vec![7; payload].into(),
        ..Default::default()
    };
    message.encode_to_vec().into()
}

fn request(messages: Vec<Bytes>) -> v1::PublishRequest {
    v1::PublishRequest { topic: "orders".into(), messages, ..Default::default() }
}

fn concat(fragment: &Rope) -> Bytes {
    fragment.parts().concat().into()
}

fn refused(messages: Vec<Bytes>) -> Refusal {
    encode_request(&request(messages)).unwrap_err()
}

#[test]
fn messages_stay_encoded_and_consecutive_equal_routing_keys_share_a_run() {
    let messages = vec![encoded("a", 3), encoded("a", 300), encoded("b", 1), encoded("a", 1)];
    let EncodedPublish { op, payloads: fragment, .. } = encode_request(&request(messages.clone())).unwrap();
    let op = Op::from(op);
    let publish = op.publishes().next().unwrap();
    let runs: Vec<(&str, u32)> = publish.runs.map(|run| (run.routing_key, run.count)).collect();
    assert_eq!(runs, [("a", 2), ("b", 1), ("a", 1)]);
    assert_eq!(publish.fragment_bytes as usize, fragment.len());
    assert_eq!(publish.message_bytes_max as usize, messages[1].len());
    assert_eq!(block::bodies(&concat(&fragment), 0, 4).unwrap(), messages);
}

#[test]
fn refusal_of_a_publish_above_a_limit_names_the_limit() {
    assert_eq!(refused(vec![]).reason, Reason::InvalidArgument);
    assert_eq!(refused(vec![Bytes::new(); 10_001]).reason, Reason::LimitReached);
    let large = refused(vec![encoded("a", 1), encoded("a", 17 << 20)]);
    assert_eq!(large.reason, Reason::MessageTooLarge);
    assert!(large.message.contains("message 1") && large.message.contains("17825792"), "{large}");
    assert_eq!(refused(vec![encoded("a", 4_000_000); 5]).reason, Reason::MessageTooLarge);
}

#[test]
fn priority_above_the_highest_counts_as_the_highest() {
    let message = v1::Message { priority: 256, ..Default::default() };
    let EncodedPublish { op, .. } = encode_request(&request(vec![message.encode_to_vec().into()])).unwrap();

    let op = Op::from(op);
    let runs = op.publishes().flat_map(|publish| publish.runs);
    assert_eq!(runs.map(|run| run.options.priority).collect::<Vec<_>>(), [255]);
}

#[test]
fn number_of_headers_is_limited() {
    let with_headers = |count| {
        let header = v1::Header { name: "a".to_owned(), ..Default::default() };
        vec![v1::Message { headers: vec![header; count], ..Default::default() }.encode_to_vec().into()]
    };
    assert!(encode_request(&request(with_headers(1_000))).is_ok());
    assert_eq!(refused(with_headers(1_001)).reason, Reason::LimitReached);
}

#[test]
fn refusal_of_an_invalid_message_names_its_index() {
    let broken = refused(vec![encoded("a", 1), Bytes::from_static(b"\x0a\xff")]);
    assert_eq!(broken.reason, Reason::InvalidArgument);
    assert!(broken.message.starts_with("message 1"), "{broken}");
    assert_eq!(refused(vec![encoded("a\n", 1)]).reason, Reason::InvalidArgument);
    let mut unnamed = request(vec![encoded("a", 1)]);
    unnamed.topic = "a\tb".into();
    assert_eq!(encode_request(&unnamed).unwrap_err().reason, Reason::InvalidArgument);
}

fn more(topic: &'static [u8], messages: Vec<Bytes>) -> v1::TopicMessages {
    v1::TopicMessages { topic: Bytes::from_static(topic), messages, mandatory: false }
}

#[test]
fn each_topic_is_refused_on_its_own_and_accepted_fragments_are_concatenated() {
    let (a, b) = (encoded("a", 3), encoded("b", 300));
    let large = encoded("a", 17 << 20);
    let request = v1::PublishRequest {
        extra_topics: vec![
            more(b"no\ntopic", vec![a.clone()]),
            more(b"stock", vec![a.clone(), b.clone()]),
            more(b"stock", vec![a.clone(), large]),
            more(b"\xff", vec![a.clone()]),
            more(b"stock", vec![]),
            more(b"orders", vec![b.clone()]),
        ],
        ..request(vec![b.clone(), a.clone()])
    };
    let EncodedPublish { op, payloads: fragment, refused } = encode_request(&request).unwrap();
    let VhostOp::Publish(publishes) = op else { panic!("{op:?}") };
    let topics: Vec<_> = publishes.iter().map(|p| (p.topic, p.count())).collect();
    let void = ("void", 0);
    assert_eq!(topics, [("orders", 2), void, ("stock", 2), void, void, void, ("orders", 1)]);
    let reasons: Vec<_> = refused.iter().map(|(at, refusal)| (*at, refusal.reason)).collect();
    let invalid = Reason::InvalidArgument;
    assert_eq!(reasons, [(1, invalid), (3, Reason::MessageTooLarge), (4, invalid), (5, invalid)]);
    assert!(refused[&3].message.contains("message 1"), "{}", refused[&3]);
    let mut rest = concat(&fragment);
    for (publish, messages) in
        publishes.iter().zip([vec![&b, &a], vec![], vec![&a, &b], vec![], vec![], vec![], vec![&b]])
    {
        let own = rest.split_to(publish.fragment_bytes as usize);
        let count = u32::try_from(publish.count()).unwrap();
        assert_eq!(block::bodies(&own, 0, count).unwrap().iter().collect::<Vec<_>>(), messages);
    }
    assert!(rest.is_empty());
}

#[test]
fn limits_apply_to_all_topics_of_a_request_together() {
    let refused = |first, others: Vec<v1::TopicMessages>| {
        encode_request(&v1::PublishRequest { extra_topics: others, ..request(first) }).unwrap_err().reason
    };
    let many = |count| vec![Bytes::new(); count];
    assert_eq!(refused(many(5_000), vec![more(b"stock", many(5_001))]), Reason::LimitReached);
    let large = |count| vec![encoded("a", 4_000_000); count];
    assert_eq!(refused(large(2), vec![more(b"b", large(1)), more(b"c", large(2))]), Reason::MessageTooLarge);
}

#[test]
fn large_messages_are_not_copied_if_they_make_up_most_of_a_request() {
    let large = encoded("a", 16 << 10);
    let stays = |request: &v1::PublishRequest| {
        let fragment = encode_request(request).unwrap().payloads;
        fragment.parts().iter().filter(|part| part.as_ptr() == large.as_ptr()).count()
    };
    assert_eq!(stays(&request(vec![large.clone(), encoded("b", 9), large.clone()])), 2);
    let shared = request(vec![large.clone()]);
    assert_eq!(
        stays(&v1::PublishRequest {
            extra_topics: vec![more(b"stock", vec![large.clone()])],
            ..shared.clone()
        }),
        2
    );
    // Otherwise they would keep other parts of the request in memory that no budget counts: small messages, and refused parts.
    assert_eq!(stays(&request([vec![large.clone()], vec![encoded("b", 99); 500]].concat())), 0);
    let refused = more(b"stock", vec![encoded("b", 17 << 20)]);
    assert_eq!(stays(&v1::PublishRequest { extra_topics: vec![refused], ..shared.clone() }), 0);
    let name = v1::TopicMessages { topic: vec![b'x'; 1 << 20].into(), ..Default::default() };
    assert_eq!(stays(&v1::PublishRequest { extra_topics: vec![name], ..shared }), 0);
}

#[test]
fn fragment_has_the_same_bytes_whether_messages_are_copied_or_not() {
    let messages = vec![encoded("a", 5_000), encoded("b", 9), encoded("c", 20_000)];
    let one = encode_request(&request(messages.clone())).unwrap().payloads;
    assert!(one.parts().len() > 1);
    assert_eq!(concat(&one), block::fragment(&messages));
    let each =
        v1::PublishRequest { extra_topics: vec![more(b"stock", messages.clone())], ..request(messages) };
    let each = encode_request(&each).unwrap().payloads;
    assert_eq!(concat(&each), concat(&one).repeat(2));
}
