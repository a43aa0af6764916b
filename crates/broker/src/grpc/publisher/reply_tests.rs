//! Tests of how a shard's answer becomes the response to a publisher.

use super::*;

fn log_id() -> LogId {
    LogId { term: 2, index: 9 }
}

fn stored(first_offset: u64, count: u32) -> Result<Appended, OpError> {
    Ok(Appended { first_offset, count, routed: 1, ..Appended::default() })
}

fn of(outcomes: Vec<Result<Appended, OpError>>, contents: Contents) -> Outcomes {
    Outcomes::from_reply(GroupId::new(1), Ok(Answer::Published { outcomes, log_id: log_id() }), contents)
}

fn contents(topic_bytes: Vec<u32>, refused: Vec<(usize, Refusal)>) -> Contents {
    Contents { bytes: topic_bytes.iter().map(|bytes| u64::from(*bytes)).sum(), topic_bytes, refused }
}

#[test]
fn refusal_of_this_node_replaces_that_of_the_shard_unless_the_topic_was_stored() {
    let void = || Err(quorate_machine::Invalid::NoMessages("void".to_owned()).into());
    let why = Refusal::new(Reason::MessageTooLarge, "message 0 of the publish is large");
    let contents = contents(vec![10, 0, 30, 40], vec![(1, why.clone()), (3, why.clone())]);
    let outcomes = of(
        vec![stored(5, 2), void(), Err(OpError::TopicNotFound("gone".to_owned())), stored(7, 1)],
        contents,
    );
    assert!(!outcomes.is_single());
    assert_eq!(outcomes.bytes, 50, "only stored topics count");
    assert_eq!(outcomes.first.as_ref().map(|r| (r.first_offset, r.count, r.index)), Ok((5, 2, 9)));
    let more: Vec<_> = outcomes.more.iter().map(|o| o.as_ref().map_err(|r| r.reason)).collect();
    assert_eq!(more[0], Err(Reason::MessageTooLarge));
    assert_eq!(more[1], Err(Reason::TopicNotFound));
    assert_eq!(more[2].map(|receipt| receipt.first_offset), Ok(7));
    let response = outcomes.response(4);
    assert_eq!((response.sequence, response.extra_outcomes.len()), (4, 3));
}

#[test]
fn duplicate_gets_its_first_receipt_and_is_not_counted_as_stored() {
    let before = LogId { term: 1, index: 4 };
    let known = Ok(Appended {
        first_offset: 3,
        count: 1,
        routed: 2,
        duplicate_of: Some(before),
        discarded: Vec::new(),
    });
    let outcomes = of(vec![known, stored(5, 1)], contents(vec![10, 20], Vec::new()));
    assert_eq!(outcomes.bytes, 20);
    let first = outcomes.first.unwrap();
    assert_eq!((first.first_offset, first.routed, first.term, first.index), (3, 2, 1, 4));
    let second = outcomes.more[0].as_ref().unwrap();
    assert_eq!((first.duplicate, second.duplicate, second.index), (true, false, 9));
}

#[test]
fn answer_without_outcomes_refuses_the_whole_request() {
    let outcomes = of(Vec::new(), Contents::default());
    assert!(outcomes.is_single());
    assert_eq!(outcomes.first.map_err(|refusal| refusal.reason), Err(Reason::NotReady));
}

#[test]
fn refused_request_that_was_stored_in_an_earlier_attempt_gets_its_receipt() {
    let outcome = |reply| {
        let refusal = Refusal::new(Reason::PermissionDenied, "no");
        let outcomes = Outcomes::from_refused_request(GroupId::new(1), reply, refusal);
        outcomes.first.map(|receipt| receipt.first_offset).map_err(|refusal| refusal.reason)
    };
    let stored = Answer::Published { outcomes: vec![stored(7, 1)], log_id: log_id() };
    assert_eq!(outcome(Ok(stored)), Ok(7));
    let empty = Refusal::new(Reason::InvalidArgument, "the publish names no topic");
    assert_eq!(outcome(Err(empty)), Err(Reason::PermissionDenied));
    for reason in [Reason::NoQuorum, Reason::Duplicate] {
        assert_eq!(outcome(Err(Refusal::new(reason, "text"))), Err(reason));
    }
}
