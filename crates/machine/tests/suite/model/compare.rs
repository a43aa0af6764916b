//! Compares the observable state of the state machine with the model.

use crate::common::queue_name;
use crate::model::case::QUEUES;
use crate::model::pair::Pair;
use crate::model::queue::{Message, MessageState, ModelQueue};
use crate::model::requeue::{ExpectedProvenance, lease_deadline};
use quorate_machine::{
    Cause, Effect, EventKind, LeaseRun, MessageRef, PeekStates, PeekedRun, PeekedState, Place,
};
use quorate_topology::QueueKind;
use quorate_types::{ConsumerId, Millis, NodeId, TopicId, TopicName};
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl Pair {
    /// Checks that `peek` shows each message in the expected state.
    fn compare_peek(&self, name: &str, queue: &ModelQueue) {
        let peek = self.driver.state().peek(&queue_name(name), 0, u64::MAX, PeekStates::ALL).unwrap();
        assert_eq!(peek.next, None);
        let expand = |run: &PeekedRun| {
            let run = run.clone();
            (0..run.count)
                .map(move |i| (run.position + i, run.topic, run.offset + i, run.attempts, run.state))
        };
        let found: Vec<_> = peek.runs.iter().flat_map(expand).collect();
        let unsettled = |(position, m): (u64, &Message)| {
            let (attempts, state) = match m.state {
                MessageState::Ready { attempts } => (attempts, PeekedState::Ready),
                MessageState::Leased { consumer, attempt, since, .. } => {
                    let until = lease_deadline(&queue.config, since).map(Millis::new);
                    (attempt, PeekedState::Leased { consumer, node: Some(NodeId::new(1)), until })
                }
                MessageState::Delayed { attempts, due } => {
                    (attempts, PeekedState::Delayed { until: Millis::new(due) })
                }
                _ => return None,
            };
            Some((position, m.topic, m.offset, attempts, state))
        };
        let expected: Vec<_> = (0u64..).zip(&queue.messages).filter_map(unsettled).collect();
        assert_eq!(found, expected, "unsettled messages of {name}");
        self.compare_dead_letters(name, queue);
    }

    fn compare_dead_letters(&self, name: &str, queue: &ModelQueue) {
        let dead = self.driver.state().peek(&queue_name(name), 0, u64::MAX, PeekStates::DEAD).unwrap();
        let expand = |run: &PeekedRun| {
            let run = run.clone();
            (0..run.count).map(move |i| {
                (run.position + i, run.topic, run.offset + i, run.attempts, run.state, run.failure.clone())
            })
        };
        let found: Vec<_> = dead.runs.iter().flat_map(expand).collect();
        let letter = |m: &Message| {
            let MessageState::Dead { number, attempts, reason, dead_lettered_at, is_pending } = m.state
            else {
                return None;
            };
            let until = (!is_pending).then(|| Millis::new(dead_lettered_at + queue.dead_letter_age()));
            let state = PeekedState::Dead { reason, dead_lettered_at: Millis::new(dead_lettered_at), until };
            Some((number, m.topic, m.offset, attempts, state, m.failure.clone()))
        };
        let mut expected: Vec<_> = queue.messages.iter().filter_map(letter).collect();
        expected.sort_unstable_by_key(|(number, ..)| *number);
        assert_eq!(found, expected, "dead letters of {name}");
    }

    /// Checks that each message that left a queue was reported once, with the right outcome.
    fn compare_finished(&self) {
        for (name, queue) in &self.model.queues {
            let own = self
                .driver
                .events
                .iter()
                .filter(|event| matches!(event.place, Place::Queue(id, _) if id == queue.id));
            let each = own.flat_map(|e| {
                (0..e.count)
                    .filter_map(move |i| Some((e.first.topic, e.first.offset + i, final_state(&e.kind)?)))
            });
            let mut reported: Vec<_> = each.collect();
            let finished = |m: &&Message| !m.state.is_present() && m.state != MessageState::Vacant;
            let settled = queue.messages.iter().filter(finished);
            // A redrive from another queue has the same cause as a move, but counts as a purge. The counters distinguish them.
            let outcome =
                |state| if state == MessageState::DeadLettered { MessageState::Purged } else { state };
            let mut expected: Vec<_> = settled.map(|m| (m.topic, m.offset, outcome(m.state))).collect();
            let order = |(topic, offset, place): &(TopicId, u64, MessageState)| {
                (*topic, *offset, format!("{place:?}"))
            };
            reported.sort_unstable_by_key(order);
            expected.sort_unstable_by_key(order);
            assert_eq!(reported, expected, "finished messages of {name}");
        }
    }

    /// Checks that `trace` finds as many unsettled messages and dead letters as the model has.
    fn compare_trace(&self) {
        let state = self.driver.state();
        let (mut traced, mut unsettled) = (0, 0);
        for (topic, stored) in self.model.all_topics() {
            let routes =
                (0u64..).zip(stored).flat_map(|(offset, _)| state.trace(MessageRef { topic, offset }));
            traced += routes.map(|route| route.occurrences.len()).sum::<usize>();
        }
        for queue in self.model.queues.values() {
            unsettled += queue.messages.iter().filter(|m| m.state.is_present()).count();
        }
        assert_eq!(traced, unsettled);
    }

    /// Checks that each message in a queue has a block with the expected provenance and timestamp.
    fn compare_provenance(&self) {
        let state = self.driver.state();
        for message in self.model.queues.values().flat_map(|queue| &queue.messages) {
            if !message.state.is_present() {
                continue;
            }
            let found = state.locate(message.topic, message.offset, 1);
            assert_eq!(found.len(), 1, "an unsettled message has no block");
            let name = state.topic_name(message.topic).map(TopicName::as_str);
            assert_eq!(name, Some(self.model.topic_name(message.topic)), "the topic that a delivery reports");
            let known = |name: &str| QUEUES.into_iter().find(|s| *s == name).unwrap();
            let provenance = found[0].provenance.as_ref().map(|from| ExpectedProvenance {
                topic: from.topic.to_string(),
                offset: from.offset,
                stored: from.stored.get(),
                // Searches from the oldest death, to check that only the newest has a text.
                failure: from.deaths.iter().rev().find_map(|death| death.failure.clone()),
                deaths: from
                    .deaths
                    .iter()
                    .map(|d| (known(d.queue.as_str()), d.reason, d.attempts, d.count))
                    .collect(),
            });
            let key = (message.topic, message.offset);
            assert_eq!(provenance.as_ref(), self.model.provenance.get(&key), "provenance of {key:?}");
            assert_eq!(found[0].timestamp.get(), self.model.timestamps[&key]);
        }
    }

    /// Checks that the same queues exist, with the same use, and that every pulled message was delivered.
    fn compare_lifetimes(&self) {
        for name in QUEUES {
            let state = self.driver.state();
            let found = state.ready_count(name).zip(state.consumer_count(name));

            let queue = self.model.queues.get(name);
            let expected = queue.map(|queue| (queue.ready(), self.model.active_consumers(name).count()));
            assert_eq!(found, expected, "ready messages and consumers of {name}");
        }
        assert_eq!(self.model.pulled, None, "a pulled message was not delivered");
    }

    /// Applies the state machine's grants to the model, then compares all observable state.
    pub(crate) fn compare(&mut self, effects: &[Effect]) {
        let now = self.driver.time;
        let mut granted: BTreeMap<&'static str, (Reverse<u8>, u64)> = BTreeMap::new();
        let mut recipients: Vec<ConsumerId> = Vec::new();
        let mut overflowed = Vec::new();
        for queue in self.model.queues.values_mut() {
            queue.granted_early = 0;
            overflowed.extend(queue.exceeds_limit(0, 0).then_some(queue.name));
        }

        for effect in effects {
            let Effect::Deliver(deliver) = effect else { continue };
            if self.model.consumers[&deliver.consumer].is_passive() {
                assert_eq!(self.model.pulled.take(), Some((deliver.consumer, deliver.runs.clone())));
                continue;
            }
            recipients.push(deliver.consumer);
            for run in &deliver.runs {
                let (queue, last) = self.model.grant(deliver.consumer, run, now);
                let queued = &self.model.queues[queue];
                let last = queued.rank(usize::try_from(last).unwrap());
                let highest = granted.entry(queue).or_insert(last);
                *highest = last.max(*highest);
            }
        }
        self.model.evict();

        let state = self.driver.state();
        for (name, queue) in &self.model.queues {
            let ready = |m: &Message| matches!(m.state, MessageState::Ready { .. });
            let ready = (0..queue.messages.len()).filter(|at| ready(&queue.messages[*at]));
            let first = ready.map(|at| queue.rank(at)).min();
            let in_order = first.is_none_or(|first| granted.get(name).is_none_or(|last| *last < first));
            // In key-ordered queues, `Model::grant` checks the order.
            let keyed = queue.config.kind == QueueKind::KeyOrdered;
            // A full queue grants as messages arrive, so a higher priority can arrive too late.
            let has_granted_early = queue.config.priority_max > 0 && overflowed.contains(name);
            assert!(keyed || has_granted_early || in_order, "granted out of order");
            let count = |f: &dyn Fn(&MessageState) -> bool| {
                queue.messages.iter().filter(|m| f(&m.state)).count() as u64
            };
            let view = self.driver.queue(name);
            let bytes = queue.config.backlog.bytes_max.map(|_| {
                queue
                    .messages
                    .iter()
                    .filter(|message| message.state.is_unsettled())
                    .filter_map(|message| message.size)
                    .sum::<u64>()
            });
            assert_eq!(view.stats.backlog_bytes, bytes, "bytes of {name}");
            let oldest = queue.messages.iter().find(|m| m.state.is_unsettled());
            let stored = oldest.map(|m| self.model.timestamps[&(m.topic, m.offset)]);
            assert_eq!(view.oldest_stored.map(Millis::get), stored, "oldest timestamp of {name}");
            let counters = view.stats.counters;
            let (found, expected) = (
                [
                    counters.routed,
                    counters.ready,
                    counters.leased,
                    counters.delayed,
                    counters.dead,
                    counters.acked,
                    counters.expired,
                    counters.dead_lettered,
                    counters.dropped,
                    counters.purged,
                ],
                [
                    count(&|p| *p != MessageState::Vacant),
                    count(&|p| matches!(p, MessageState::Ready { .. })),
                    count(&|p| matches!(p, MessageState::Leased { .. })),
                    count(&|p| matches!(p, MessageState::Delayed { .. })),
                    count(&|p| p.is_dead()),
                    count(&|p| matches!(p, MessageState::Acked)),
                    count(&|p| matches!(p, MessageState::Expired)),
                    count(&|p| matches!(p, MessageState::DeadLettered)),
                    count(&|p| matches!(p, MessageState::Dropped)),
                    count(&|p| matches!(p, MessageState::Purged)),
                ],
            );
            assert_eq!(found, expected, "counters of {name}");
            self.compare_peek(name, queue);
        }
        self.compare_lifetimes();
        self.compare_provenance();
        self.compare_trace();
        self.compare_finished();
        self.compare_message_ids();
        self.check_newest_per_key();
        for (id, holder) in &self.model.consumers {
            let held = self.model.held(*id, holder);
            assert_eq!(expand_leases(&state.leases_of(*id)), held, "leases of {id}");
            let served = held.len() as u64 >= holder.credit || !self.model.may_be_granted(*id);
            assert!(
                served || self.model.next_ready_for(*id).is_none(),
                "{id} has credit but was granted nothing"
            );
        }
        for id in recipients {
            assert!(
                self.model.may_be_granted(id),
                "{id} was granted a message that was due to another consumer"
            );
        }
        assert_eq!(state.consumers_on_node(NodeId::new(1)).len(), self.model.consumers.len());
        let topics: Vec<String> = state.topics().iter().map(|topic| topic.name.to_string()).collect();
        assert_eq!(topics, self.model.topics.keys().copied().collect::<Vec<_>>());
        assert_eq!(state.has_scan(), self.model.has_scan());
        assert_eq!(state.has_pending_dead_letters(), self.model.first_with_pending().is_some());
        assert_eq!(state.is_closed(), self.model.closing.1);
        let producers = self.driver.machine.producers();
        let producers: Vec<_> = producers
            .map(|p| {
                (p.name.to_string(), p.session, p.epoch, p.last_sequence, p.last_active.get(), p.timeout)
            })
            .collect();
        assert_eq!(producers, self.model.producer_summaries());
        self.driver.check();
    }
}

fn final_state(kind: &EventKind) -> Option<MessageState> {
    let EventKind::Removed(cause, _) = kind else { return None };

    Some(match cause {
        Cause::Acked => MessageState::Acked,
        Cause::Expired => MessageState::Expired,
        _ if cause.is_drop() => MessageState::Dropped,
        _ => MessageState::Purged,
    })
}

/// Expands runs to one (position, topic, offset, attempt, number of earlier grants) per message.
fn expand_leases(runs: &[LeaseRun]) -> Vec<(u64, TopicId, u64, u32, u64)> {
    let each = |r: &LeaseRun| {
        let r = *r;
        (0..r.count).map(move |i| (r.position + i, r.topic, r.offset + i, r.attempt, r.granted_before + i))
    };
    runs.iter().flat_map(each).collect()
}
