//! Random events on topic `t` and queue `s`, which the compaction and merge tests interleave with their own
//! actions.

use crate::common::{Driver, queue_name};
use proptest::prelude::*;
use quorate_machine::{Start, Verdict, VhostOp};
use quorate_types::ConsumerId;

/// One event. An offset beyond the end of the topic means the end.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The consumer of `s` settles part of a lease: (lease index, messages to skip, verdict).
    Settle(usize, u64, Verdict),
    /// A new queue starts at this offset.
    SubscribeFrom(u64),
    Seek(u64),
    AdvanceTime(u64),
    Reload,
}

/// Generates any event. `pass` generates the milliseconds by which the clock advances.
pub(crate) fn any_event(pass: impl Strategy<Value = u64>) -> impl Strategy<Value = Event> {
    let verdict = prop_oneof![6 => Just(Verdict::Ack), 1 => Just(Verdict::Nack), 1 => Just(Verdict::Reject)];
    prop_oneof![
        7 => (0usize..9, 0u64..4, verdict).prop_map(|(lease, skip, verdict)| Event::Settle(lease, skip, verdict)),
        2 => (0u64..20).prop_map(Event::SubscribeFrom),
        1 => (0u64..20).prop_map(Event::Seek),
        3 => pass.prop_map(Event::AdvanceTime),
        1 => Just(Event::Reload),
    ]
}

/// Applies an event to the driver.
pub(crate) fn apply_event(driver: &mut Driver, consumer: ConsumerId, event: &Event) {
    let end = driver.topic_view("t").next_offset;
    match event {
        Event::Settle(lease, skip, verdict) => driver.settle_part(consumer, *lease, *skip, *verdict),
        Event::SubscribeFrom(from) => {
            let name = format!("late{}", driver.state().queues().len());
            driver.subscribe_from(consumer.session, "t", &name, *from.min(&end));
        }
        Event::Seek(from) => {
            let to = Start::Offset(*from.min(&end));
            driver.run_ok(consumer.session, VhostOp::Seek { queue: queue_name("s"), to });
        }
        Event::AdvanceTime(ms) => drop(driver.advance(*ms)),
        Event::Reload => driver.machine = driver.reloaded(),
    }
}
