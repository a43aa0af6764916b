//! Backfill: the leader finds the stored messages that match a queue's bindings.
//!
//! The state machine never reads stored messages. So if a queue starts in the past and depends on their routing keys, headers
//! or options, the leader reads them and proposes which of them the queue gets. Each scan covers a bounded range of one
//! topic for one queue. If the queue has changed since, the state machine refuses the result and the leader scans again.
//!
//! One *step* runs the scans of several queues and proposes their results together, so that they share one log entry.
//!
//! The state machine limits each replay, but not their sum. So while the group is short of memory, the leader advances
//! only the replays whose consumers have nothing to do.

use super::block_work::{LeaderTerm, Proposal, StepResult};
use crate::data::delivery::{MessageReader, MessageSource, dead_letter_content};
use crate::message::amqp_properties::routing_key_list;
use crate::message::options::routing_options;
use quorate_machine::{Match, Op, Provenance, Scan, VhostOp};
use quorate_types::message::Headers;
use quorate_types::{QueueId, Reason, Refusal, Rope, TopicId, simulation};
use quorate_wire as wire;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of messages per scan, so that other queues do not wait long.
const SCAN_MESSAGES_MAX: u64 = 10_000;
/// Maximum bytes per scan. A step starts no further scan once its scans have read this many bytes in total.
const READ_BYTES_MAX: usize = 4 << 20;
/// Maximum number of scans that are proposed together.
const STEP_SCANS_MAX: usize = 64;

/// The pause after a step that has postponed all its scans.
const POSTPONE_TIME: Duration = Duration::from_millis(10);

/// The topic and queue of the last scan. The next step continues after them.
type LastScan = Option<(TopicId, QueueId)>;

/// Scans for a group's queues until the term ends.
pub(super) async fn run(term: &LeaderTerm) {
    let mut scan_pending = term.group.scan_pending();
    let (mut reader, mut last_scan) = (MessageReader::new(Arc::clone(&term.messages)).in_stored_form(), None);
    while scan_pending.wait_for(|is_pending| *is_pending).await.is_ok() && !term.has_ended() {
        let has_proposed = term.run_step(step(term, &mut reader, &mut last_scan)).await;
        reader.release();

        if has_proposed == Some(false) && term.is_short_of_memory() {
            tokio::time::sleep(POSTPONE_TIME).await;
        }
    }
}

async fn step(term: &LeaderTerm, reader: &mut MessageReader, last_scan: &mut LastScan) -> StepResult {
    let scans = term.group.read(|m| m.vhost().map(|vhost| vhost.scans(*last_scan, STEP_SCANS_MAX)));
    let (mut proposals, mut bytes_read) = (Vec::new(), 0);
    let mut failure = None;

    for scan in scans.unwrap_or_default() {
        *last_scan = Some((scan.topic, scan.queue));
        if term.is_short_of_memory()
            && term.group.read(|m| m.vhost().is_some_and(|vhost| vhost.can_postpone(&scan)))
        {
            continue;
        }

        match run_scan(&*term.messages, reader, scan).await {
            Ok((op, bytes)) => {
                bytes_read += bytes;
                proposals.push(Proposal { op, fragment: Rope::new() });
            }
            Err(refusal) => failure = Some(refusal),
        }
        if bytes_read >= READ_BYTES_MAX {
            break;
        }
    }

    // An unreadable message must not stop the scans of other topics.
    failure.filter(|_| proposals.is_empty()).map_or(Ok(proposals), Err)
}

/// Reads the next messages of a topic and selects the messages that match the queue. Returns the operation
/// that lists them, and the size in bytes of all messages read.
///
/// # Errors
/// When a block cannot be read, or was deleted in the meantime.
async fn run_scan(
    messages: &dyn MessageSource,
    reader: &mut MessageReader,
    scan: Scan,
) -> Result<(Op, usize), Refusal> {
    let Scan { topic, queue, version, from, to, selectors } = scan;
    let count = (to - from).min(SCAN_MESSAGES_MAX);
    let range = reader.read(topic, from, count, READ_BYTES_MAX).await?;
    let needs_headers = selectors.iter().any(|selector| selector.headers.is_some());

    let mut matches: Vec<Match> = Vec::new();
    for run in &range.runs {
        let replaced_routing_key = run.provenance.as_deref().and_then(Provenance::replaced_routing_key);
        let history =
            run.provenance.as_deref().filter(|provenance| needs_headers && provenance.death().is_some());

        for (offset, message) in (run.first..).zip(&run.run.messages) {
            let view = wire::message_view(message)?;
            let mut options = routing_options(&view);
            if !run.deaths().is_empty() {
                options = options.of_dead_letter();
            }

            let routing_keys = replaced_routing_key
                .map_or_else(|| routing_key_list(&view), |routing_key| routing_key.as_str().into());
            let dead_letter =
                history.map(|history| dead_letter_content(message, Some(history), offset - run.first));
            let headers = if needs_headers {
                Headers::of(dead_letter.as_ref().unwrap_or(message))
            } else {
                Headers::default()
            };
            if !selectors.iter().any(|selector| selector.matches(&routing_keys, &headers)) {
                continue;
            }

            match matches.last_mut() {
                Some(last) if last.offset + last.count == offset && last.options == options => {
                    last.count += 1
                }
                _ => matches.push(Match { offset, count: 1, options }),
            }
        }
        // Matching up to 1,000 filters against 10,000 messages must not starve other tasks.
        tokio::task::yield_now().await;
    }
    // The reader skips blocks that it cannot find. If the topic's retained messages differ from the messages read,
    // fail and scan again: otherwise unread messages would be treated as non-matching.
    let retained = messages.locate(topic, from, range.end - from).slices;
    let scanned_count: u64 = range.runs.iter().map(|run| run.end() - run.first).sum();
    if retained.iter().map(|slice| u64::from(slice.count)).sum::<u64>() != scanned_count {
        let text = format!(
            "some of messages {from} to {} of topic {topic} could not be read: scan again",
            range.end
        );
        return Err(Refusal::new(Reason::NotReady, text));
    }
    simulation::reached("backfill scan completed");

    if simulation::bug_enabled("a backfill misses a message") {
        matches.pop();
    }
    let bytes = range.runs.iter().map(|run| run.bytes).sum();
    Ok((Op::Vhost(VhostOp::Backfill { topic, queue, version, from, to: range.end, matches }), bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::MessageLocations;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use quorate_machine::MessageOptions;
    use quorate_machine::{BlockSlice, Death, DeathReason, Provenance, block};
    use quorate_types::message::Header;
    use quorate_types::{
        Filter, HeaderMatch, MatchRule, Millis, QueueId, QueueName, Selector, TopicId, TopicName,
    };
    use quorate_wire::v1;

    /// A topic with five messages at offsets 10 to 14, in one block. The block is `None` if it was deleted.
    struct Fake {
        block: Option<Bytes>,
        /// If set, the messages are dead letters with this provenance.
        dead_letter: Option<Provenance>,
    }

    impl Fake {
        fn new(routing_keys: [&str; 5]) -> Arc<Self> {
            let message = |routing_key: &str| {
                let message = v1::Message { routing_key: routing_key.to_owned(), ..v1::Message::default() };
                prost::Message::encode_to_vec(&message)
            };
            Arc::new(Self { block: Some(block::fragment(&routing_keys.map(message))), dead_letter: None })
        }
    }

    impl MessageSource for Fake {
        fn locate(&self, _: TopicId, offset: u64, count: u64) -> MessageLocations {
            let (from, to) = (offset.max(10), (offset + count).min(15));
            let of = |n: u64| u32::try_from(n).unwrap();
            let bodies =
                |end| self.block.iter().flat_map(move |block| block::bodies(block, 0, of(end - 10)).unwrap());
            let bytes_before = |end| of(block::fragment(&Vec::from_iter(bodies(end))).len() as u64);
            let slice = |()| BlockSlice {
                index: 1,
                start: bytes_before(from),
                bytes: bytes_before(to) - bytes_before(from),
                offset: from,
                count: of(to - from),
                timestamp: Millis::new(0),
                provenance: self.dead_letter.clone().map(Box::new),
            };
            MessageLocations {
                topic: Some("t".into()),
                slices: (from < to).then_some(()).map(slice).into_iter().collect(),
            }
        }

        fn block(&self, _: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
            Box::pin(async move { Ok(self.block.clone()) })
        }
    }

    async fn scan_with(replica: Arc<Fake>, filters: &[&str], (from, to): (u64, u64)) -> Result<Op, Refusal> {
        let selectors = filters.iter().map(|filter| Filter::parse(filter).unwrap().into()).collect();
        let (topic, queue) = (TopicId::new(1), QueueId::new(2));
        let scan = Scan { topic, queue, version: 3, from, to, selectors };
        run_scan(&*replica, &mut MessageReader::new(replica.clone()).in_stored_form(), scan)
            .await
            .map(|(op, _)| op)
    }

    fn backfill_op(from: u64, to: u64, matches: &[(u64, u64)]) -> Op {
        let options = MessageOptions::default();
        let found = |(offset, count): &(u64, u64)| Match { offset: *offset, count: *count, options };
        let matches = matches.iter().map(found).collect();
        let (topic, queue) = (TopicId::new(1), QueueId::new(2));
        Op::Vhost(VhostOp::Backfill { topic, queue, version: 3, from, to, matches })
    }

    #[tokio::test]
    async fn consecutive_matching_messages_form_one_match() {
        let replica = Fake::new(["a.x", "b", "c", "b", "c"]);
        let scan_with = |filters: &'static [&str], range| scan_with(Arc::clone(&replica), filters, range);
        assert_eq!(scan_with(&["a.*", "b"], (10, 15)).await, Ok(backfill_op(10, 15, &[(10, 2), (13, 1)])));
        assert_eq!(scan_with(&["b"], (11, 13)).await, Ok(backfill_op(11, 13, &[(11, 1)])));
        assert_eq!(scan_with(&["d"], (10, 15)).await, Ok(backfill_op(10, 15, &[])));
    }

    fn dead_letter(routing_key: Option<&str>) -> Provenance {
        let topic = TopicName::parse("orders").unwrap();
        let packing = QueueName::parse("packing").unwrap();
        let mut death = Death::new(packing, DeathReason::Rejected, topic.clone(), topic.clone());
        death.next_address.routing_key = routing_key.map(|routing_key| routing_key.parse().unwrap());

        Provenance { topic, offset: 7, stored: Millis::new(1), deaths: vec![death], is_after_delay: false }
    }

    #[tokio::test]
    async fn dead_letters_match_by_their_own_or_their_new_routing_key() {
        let scan_with = |routing_key, filters: &'static [&str]| {
            let block = Fake::new(["a.x", "b", "c", "b", "c"]).block.clone();
            scan_with(
                Arc::new(Fake { block, dead_letter: Some(dead_letter(routing_key)) }),
                filters,
                (10, 15),
            )
        };

        assert_eq!(scan_with(None, &["b"]).await, Ok(backfill_op(10, 15, &[(11, 1), (13, 1)])));
        assert_eq!(scan_with(Some("failed"), &["failed"]).await, Ok(backfill_op(10, 15, &[(10, 5)])));
        assert_eq!(scan_with(Some("failed"), &["b"]).await, Ok(backfill_op(10, 15, &[])));
    }

    #[tokio::test]
    async fn header_filters_also_see_dead_letter_headers() {
        let header = |name: &str, value: &str| v1::Header {
            name: name.to_owned(),
            value: Bytes::copy_from_slice(value.as_bytes()),
        };
        let message =
            |headers| prost::Message::encode_to_vec(&v1::Message { headers, ..v1::Message::default() });
        let two = vec![header("k", "v"), header("j", "w")];
        let bodies = [
            message(two),
            message(vec![header("k", "v")]),
            message(vec![]),
            message(vec![]),
            message(vec![]),
        ];
        let scan_with = |rule, names: &'static [(&str, &str)], dead_letter: Option<Provenance>| {
            let replica = Arc::new(Fake { block: Some(block::fragment(&bodies)), dead_letter });
            let pairs = names.iter().map(|(name, value)| Header::string(name, value.as_bytes()));
            let headers = HeaderMatch::new(rule, pairs).ok();
            let selectors =
                vec![Selector { filter: Filter::parse("#").unwrap(), headers, arguments: Box::default() }];
            let (topic, queue) = (TopicId::new(1), QueueId::new(2));
            let scan = Scan { topic, queue, version: 3, from: 10, to: 15, selectors };
            async move {
                run_scan(&*replica, &mut MessageReader::new(replica.clone()).in_stored_form(), scan)
                    .await
                    .map(|(op, _)| op)
            }
        };
        let both = &[("k", "v"), ("j", "w")];
        assert_eq!(scan_with(MatchRule::All, both, None).await, Ok(backfill_op(10, 15, &[(10, 1)])));
        assert_eq!(scan_with(MatchRule::Any, both, None).await, Ok(backfill_op(10, 15, &[(10, 2)])));
        let reason = &[("quorate-dead-letter-reason", "rejected")];
        assert_eq!(scan_with(MatchRule::Any, reason, None).await, Ok(backfill_op(10, 15, &[])));
        assert_eq!(
            scan_with(MatchRule::Any, reason, Some(dead_letter(None))).await,
            Ok(backfill_op(10, 15, &[(10, 5)]))
        );
    }

    #[tokio::test]
    async fn missing_block_fails_the_scan() {
        let refused = scan_with(Arc::new(Fake { block: None, dead_letter: None }), &["b"], (10, 15)).await;
        assert_eq!(refused.map_err(|refusal| refusal.reason), Err(Reason::Unavailable));
    }
}
