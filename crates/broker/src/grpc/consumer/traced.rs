//! Records trace spans for a consumer's traced messages, from delivery to settlement.

use crate::data::delivery::MessageRun;
use crate::data::gateway::Gateway;
use crate::observe::traces::{Kind, Spans};
use quorate_types::{Millis, TraceParent};
use quorate_wire::v1;
use std::collections::BTreeMap;

/// Maximum number of traced messages that are tracked per consumer. A message that is no longer tracked gets no settle
/// span.
const TRACKED_MAX: usize = 1_024;

/// The trace context of each traced message that was delivered and not yet settled on this stream, by position.
#[derive(Default)]
pub(super) struct TracedMessages(BTreeMap<u64, TraceParent>);

impl TracedMessages {
    /// Records a delivery span for each traced message, and remembers the message for its settle span.
    pub(super) fn deliver(&mut self, gateway: &Gateway, first_position: u64, message_run: &MessageRun) {
        let traces = gateway.traces();
        if traces.is_off() {
            return;
        }
        for (position, message) in (first_position..).zip(&message_run.run.messages) {
            let Some(parent) = traces.sampled_parent(message) else { continue };
            if let Some(mut span) = traces.begin(Kind::Deliver, parent) {
                span.backdate(Millis::new(message_run.run.timestamp_ms));
                span.set_str("messaging.destination.name", &message_run.run.topic);
                span.set_u64(
                    "messaging.message.offset",
                    message_run.run.first_offset + (position - first_position),
                );
            }
            self.track(position, parent);
        }
    }

    /// At the limit, forgets the oldest message. It may have left this consumer unnoticed, in a commit or by a timeout.
    fn track(&mut self, position: u64, parent: TraceParent) {
        if self.0.len() >= TRACKED_MAX {
            self.0.pop_first();
        }
        self.0.insert(position, parent);
    }

    /// Starts a settle span for each traced message that the settlements cover.
    pub(super) fn settle(&mut self, gateway: &Gateway, settlements: &[v1::Settlement]) -> Spans {
        let mut spans = Spans::default();
        if self.0.is_empty() {
            return spans;
        }
        for settlement in
            settlements.iter().filter(|s| s.first <= s.last && s.verdict() != v1::Verdict::Extend)
        {
            let positions: Vec<u64> =
                self.0.range(settlement.first..=settlement.last).map(|(position, _)| *position).collect();
            for position in positions {
                let span =
                    self.0.remove(&position).and_then(|parent| gateway.traces().begin(Kind::Settle, parent));
                spans.push(span.map(|mut span| {
                    span.set_str("quorate.verdict", settlement.verdict().as_str_name());
                    span
                }));
            }
        }
        spans
    }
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
