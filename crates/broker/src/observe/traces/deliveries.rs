//! Records trace spans for a consumer's traced messages, from delivery to settlement.

use super::{Kind, Spans, Traces};
use quorate_machine::{Settlement, Verdict};
use quorate_types::{Millis, TraceParent};
use quorate_wire::v1;
use std::collections::BTreeMap;

/// Maximum number of traced messages that are tracked per consumer. A message that is no longer tracked gets no settle
/// span.
const TRACKED_MAX: usize = 1_024;

/// The trace context of each traced message that was delivered and not yet settled, by position.
#[derive(Default)]
pub(crate) struct TracedMessages(BTreeMap<u64, TraceParent>);

impl TracedMessages {
    /// Records a delivery span for each traced message, and remembers the message for its settle span.
    pub(crate) fn deliver(&mut self, traces: &Traces, first_position: u64, run: &v1::Run) {
        if traces.is_off() {
            return;
        }
        for (position, message) in (first_position..).zip(&run.messages) {
            let Some(parent) = traces.sampled_parent(message) else { continue };
            if let Some(mut span) = traces.begin(Kind::Deliver, parent) {
                span.backdate(Millis::new(run.timestamp_ms));
                span.set_str("messaging.destination.name", &run.topic);
                span.set_u64("messaging.message.offset", run.first_offset + (position - first_position));
            }
            self.track(position, parent);
        }
    }

    /// At the limit, forgets the oldest message. It may have left this consumer unnoticed, for example by a timeout.
    fn track(&mut self, position: u64, parent: TraceParent) {
        if self.0.len() >= TRACKED_MAX {
            self.0.pop_first();
        }
        self.0.insert(position, parent);
    }

    /// Starts a settle span for each traced message that the settlements cover.
    pub(crate) fn settle(&mut self, traces: &Traces, settlements: &[Settlement], spans: &mut Spans) {
        if self.0.is_empty() {
            return;
        }
        for settlement in settlements.iter().filter(|s| s.first <= s.last && s.verdict != Verdict::Extend) {
            let positions: Vec<u64> =
                self.0.range(settlement.first..=settlement.last).map(|(position, _)| *position).collect();
            for position in positions {
                let span = self.0.remove(&position).and_then(|parent| traces.begin(Kind::Settle, parent));
                spans.push(span.map(|mut span| {
                    span.set_str("quorate.verdict", verdict_name(settlement.verdict));
                    span
                }));
            }
        }
    }
}

fn verdict_name(verdict: Verdict) -> &'static str {
    let verdict = match verdict {
        Verdict::Ack | Verdict::AutoAck => v1::Verdict::Ack,
        Verdict::Nack | Verdict::Return | Verdict::NackAfter { .. } => v1::Verdict::Nack,
        Verdict::Reject | Verdict::Skip | Verdict::Deny => v1::Verdict::Reject,
        Verdict::Extend => v1::Verdict::Extend,
        Verdict::Release | Verdict::Park(_) => v1::Verdict::Release,
    };
    verdict.as_str_name()
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_are_never_settled_here_make_room_for_new_ones() {
        let parent = TraceParent::parse(b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01").unwrap();
        let (mut traced, newest) = (TracedMessages::default(), TRACKED_MAX as u64);
        (0..=newest).for_each(|position| traced.track(position, parent));
        assert_eq!(traced.0.len(), TRACKED_MAX);
        assert!(traced.0.contains_key(&newest));
    }
}
