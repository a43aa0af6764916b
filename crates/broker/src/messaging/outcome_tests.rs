//! Tests of how a group's answer becomes the outcome of a publish.

use super::*;
use quorate_machine::{Invalid, OpError};
use quorate_types::Reason;

fn stored(first_offset: u64) -> Result<Appended, OpError> {
    Ok(Appended { first_offset, count: 1, ..Appended::default() })
}

fn answer(outcomes: Vec<Result<Appended, OpError>>) -> RenderedReply {
    Ok(Answer::Published { outcomes, log_id: LogId::default() })
}

fn offsets(reply: RenderedReply, refused: LocalRefusals) -> Result<Vec<Result<u64, Reason>>, Reason> {
    let published = Published::from_reply(reply, refused).map_err(|refusal| refusal.reason)?;
    let outcomes = published.outcomes.into_iter();

    Ok(outcomes
        .map(|outcome| outcome.map(|appended| appended.first_offset).map_err(|refusal| refusal.reason))
        .collect())
}

#[test]
fn refusal_of_this_node_replaces_that_of_the_group_unless_the_topic_was_stored() {
    let empty = Err(Invalid::NoMessages("void".to_owned()).into());
    let reply = answer(vec![stored(5), empty, Err(OpError::TopicNotFound("gone".to_owned())), stored(7)]);
    let large = Refusal::new(Reason::MessageTooLarge, "large");

    let outcomes = offsets(reply, Ok([(1, large.clone()), (3, large)].into()));

    assert_eq!(outcomes, Ok(vec![Ok(5), Err(Reason::MessageTooLarge), Err(Reason::TopicNotFound), Ok(7)]));
}

#[test]
fn duplicates_and_refused_publishes_are_not_counted_as_stored() {
    let duplicate = Appended { count: 1, duplicate_of: Some(LogId::default()), ..Appended::default() };
    let reply = answer(vec![Ok(duplicate), stored(5), Err(OpError::TopicNotFound("gone".to_owned()))]);
    let metrics = DataMetrics::default();

    Published::from_reply(reply, Ok(BTreeMap::new())).unwrap().record(
        &[10, 20, 40],
        Duration::ZERO,
        &metrics,
    );

    assert_eq!(metrics.node_stats().published_messages, 1);
    assert_eq!(metrics.node_stats().published_bytes, 20);
    assert_eq!(metrics.publish_duplicates.get(), 1);
}

#[test]
fn answer_without_outcomes_refuses_the_whole_request() {
    assert_eq!(offsets(answer(Vec::new()), Ok(BTreeMap::new())), Err(Reason::NotReady));
}

#[test]
fn refused_request_that_was_stored_in_an_earlier_attempt_gets_its_receipt() {
    let outcome = |reply| offsets(reply, Err(Refusal::new(Reason::PermissionDenied, "no")));

    assert_eq!(outcome(answer(vec![stored(7)])), Ok(vec![Ok(7)]));
    assert_eq!(outcome(Err(Refusal::invalid("the publish names no topic"))), Err(Reason::PermissionDenied));
    for reason in [Reason::NoQuorum, Reason::Duplicate] {
        assert_eq!(outcome(Err(Refusal::new(reason, "text"))), Err(reason));
    }
}
