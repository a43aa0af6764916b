//! Plays the part of a bug: asks the gate for removals that nothing allows.

use super::*;
use crate::message::options::Label;
use crate::message::provenance::Address;
use crate::op::request::Request;
use crate::vhost::{Destination, Guarantee, Stall, VhostState};
use crate::{Declare, Verdict};
use quorate_topology::{Declaration, Settings, TopicConfig};
use quorate_types::{ConsumerId, Limits, LogId, Millis, QueueId, TopicId};
use std::time::Duration;

const QUEUE: QueueId = QueueId::new(1);
const TOPIC: TopicId = TopicId::new(1);
const NOW: Millis = Millis::new(1_000);

/// A topic with two messages, which the test has taken out of their queue.
struct Bug {
    vhost: VhostState,
    ctx: Context,
}

impl Bug {
    /// The queue is a classic one, so by default it has no dead letters.
    fn new(settings: Settings) -> Self {
        let mut vhost = VhostState::default();
        let mut ctx = Context::new(
            LogId::default(),
            NOW,
            crate::Machine::VERSION,
            Limits::default(),
            Default::default(),
        );

        vhost.declare(&Declare::topic("t".parse().unwrap(), Declaration::NONE), &mut ctx).unwrap();
        vhost
            .declare(
                &Declare::queue("q".parse().unwrap(), Declaration::new(&settings).or_type("classic")),
                &mut ctx,
            )
            .unwrap();

        let block = Block { unsettled: 2, ..Block::new(0, 2, 20, &ctx) };
        vhost.topics.get_mut(&TOPIC).unwrap().store_first_block(block, &mut ctx);
        Self { vhost, ctx }
    }

    /// Adds ready messages to the queue, and returns the queue with the context.
    fn enqueue(&mut self, count: u64) -> (&mut Queue, &mut Context) {
        let queue = self.vhost.queues.get_mut(&QUEUE).unwrap();

        queue.enqueue(run(0).part(0, count), NOW, &mut self.ctx);
        (queue, &mut self.ctx)
    }

    fn allowed(&self, removed: Removed<'_>) -> Vec<Cause> {
        let holder =
            Holder::Queue(self.vhost.queues.get(&QUEUE).unwrap(), &self.vhost.topics[&TOPIC], &removed);

        Cause::ALL.into_iter().filter(|cause| rules::allows(*cause, holder, &self.ctx)).collect()
    }
}

fn run(expires: u64) -> ReadyRun {
    ReadyRun {
        topic: TOPIC,
        offset: 0,
        count: 2,
        attempts: 0,
        label: Label { expires: Millis::new(expires), ..Label::default() },
    }
}

fn leased(attempt: u32) -> Removed<'static> {
    let ReadyRun { topic, offset, count, label, .. } = run(1);

    Removed::Leased(
        0,
        Lease {
            topic,
            offset,
            count,
            label,
            attempt,
            consumer: ConsumerId::default(),
            renewed_at: None,
            granted_before: 0,
            granted_in: 0,
        },
    )
}

fn dead(guarantee: Option<Guarantee>) -> DeadRun {
    DeadRun {
        run: run(0),
        reason: DeathReason::Rejected,
        failure: None,
        dead_lettered_at: Millis::new(500),
        state: if guarantee.is_some() { MoveState::Pending } else { MoveState::Kept },
        destination: guarantee.map(|guarantee| Destination {
            address: Address { topic: "t".parse().unwrap(), routing_key: None },
            guarantee,
        }),
    }
}

#[test]
fn without_a_setting_or_a_request_every_cause_keeps_the_messages_and_is_reported() {
    let dead_runs = [None, Some(Guarantee::AtLeastOnce)].map(dead);
    let arriving = [Admission::Checked, Admission::Move(Guarantee::AtMostOnce)]
        .map(|admission| Removed::Arriving(run(0), admission));

    for removed in
        dead_runs.iter().map(Removed::Dead).chain(arriving).chain([Removed::Unleased(0, run(0)), leased(1)])
    {
        for cause in Cause::ALL {
            let Bug { mut vhost, mut ctx } = Bug::new(Settings::new());
            let (queue, mut tables) = vhost.queue_with_tables(QUEUE).unwrap();
            queue.remove(removed, cause, &mut tables, &mut ctx);

            ctx.now = Millis::new(1 << 50);
            queue.expire_dead_letters(&mut tables, &mut ctx);
            vhost.schedule_queue(QUEUE);

            assert_eq!((ctx.forbidden_cause, ctx.removals.forbidden), (Some(cause), 1), "{removed:?}");
            assert_eq!([vhost.topics[&TOPIC].messages(), vhost.queues()[0].stats.counters.dead], [2, 2]);
            assert_eq!(vhost.stalls().next().unwrap().1, Stall::Withheld);
        }
    }
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "no setting or request allows this removal")]
fn forbidden_removal_fails_a_test() {
    let Bug { mut vhost, mut ctx } = Bug::new(Settings::new());

    vhost.start_queue_deletion(QUEUE, &mut ctx);
    assert_eq!(vhost.queues().len(), 1);
    vhost.finish_entry(false, &mut ctx);
}

#[test]
fn setting_allows_only_the_messages_beyond_it() {
    let limits = Settings::new().delivery_limit(1).max_length(1);
    let mut bug = Bug::new(limits.clone());
    assert_eq!(bug.allowed(Removed::Unleased(0, run(1_002))), []);
    assert_eq!(bug.allowed(Removed::Unleased(0, run(1_000))), [Cause::Expired]);

    bug.enqueue(1);
    assert_eq!(bug.allowed(Removed::Unleased(0, run(0))), [Cause::OverLimit]);
    assert_eq!(bug.allowed(leased(2)), []);

    let discarding = Bug::new(limits.clone().dead_letter_messages_max(0));
    assert_eq!(
        [1, 2].map(|attempt| discarding.allowed(leased(attempt))),
        [vec![], vec![Cause::DeliveryLimit]]
    );

    let mut with_exchange = Bug::new(limits.dead_letter_exchange("t"));
    with_exchange.enqueue(1);
    with_exchange.ctx.request = Request::Settle(Verdict::Reject);
    assert_eq!(
        [Removed::Unleased(0, run(1)), leased(2)].map(|removed| with_exchange.allowed(removed)),
        [[], []]
    );
}

#[test]
fn request_allows_only_the_messages_that_it_names() {
    let mut bug = Bug::new(Settings::new());
    let (queue, ctx) = bug.enqueue(2);
    queue.begin_purge(None, ctx).unwrap();
    assert_eq!(bug.allowed(Removed::Unleased(0, run(0))), [Cause::Purged]);

    for (verdict, allowed) in [
        (Verdict::Ack, vec![Cause::Acked]),
        (Verdict::AutoAck, vec![Cause::Acked]),
        (Verdict::Nack, vec![]),
        (Verdict::Skip, vec![Cause::Rejected]),
        (Verdict::Deny, vec![Cause::Rejected]),
    ] {
        bug.ctx.request = Request::Settle(verdict);
        assert_eq!([bug.allowed(leased(1)), bug.allowed(Removed::Unleased(1, run(0)))], [allowed, vec![]]);
    }
}

#[test]
fn move_ends_only_as_its_guarantee_allows() {
    let mut bug = Bug::new(
        Settings::new().max_length(0).overflow("reject-publish").dead_letter_age(Duration::from_millis(1)),
    );
    let refusals = |guarantee| bug.allowed(Removed::Arriving(run(0), Admission::Move(guarantee)));
    assert_eq!(
        [Guarantee::AtMostOnce, Guarantee::AtLeastOnce, Guarantee::Due].map(refusals),
        [vec![Cause::Refused], vec![], vec![]]
    );
    assert_eq!(bug.allowed(Removed::Dead(&dead(None))), [Cause::DeadLetterLimit]);

    for (taken, allowed) in [(1, vec![]), (2, vec![Cause::Moved])] {
        bug.ctx.receipt.taken = taken;
        assert_eq!(bug.allowed(Removed::Dead(&dead(Some(Guarantee::AtLeastOnce)))), allowed);
    }
}

#[test]
fn block_stays_while_a_queue_or_the_retention_needs_it() {
    let Bug { mut vhost, mut ctx } = Bug::new(Settings::new());
    let topic = vhost.topics.get_mut(&TOPIC).unwrap();
    let copy = topic.block_at(0).unwrap().1.into_owned();
    assert!(topic.end_retention(0, &[].into(), &mut ctx).is_none());
    assert!(topic.end_retention(0, &[(0, copy.clone())].into(), &mut ctx).is_some());

    topic.reconfigure(TopicConfig { retention_bytes: Some(100), ..topic.config().clone() }, &mut ctx);
    assert!(topic.end_retention(0, &[(0, copy.clone())].into(), &mut ctx).is_none());
}
