//! Applies each action to both the state machine and the model, and compares their replies and state.

use super::vhost::placeholder_error;
use crate::actions::{Action, Name, Translator};
use crate::common::{self, Driver, Step};
use crate::model::backlog;
use crate::model::case::{COMPACTABLE_TOPIC, Case, NODE_ID, QUEUES};
use crate::model::vhost::Model;
use quorate_machine::{Answer, Applied, Op, Origin, Reply, SessionOp, VhostOp};
use quorate_types::{Limits, Reason, SessionId};

/// The state machine and the model under comparison.
pub(crate) struct Pair {
    pub(crate) driver: Driver,
    pub(crate) model: Model,
    /// The current session of the only node.
    pub(crate) session: SessionId,
    case: Case,
    translator: Translator,
    /// The steps that were sent in a session.
    pub(crate) sent: Vec<Step>,
}

impl Pair {
    pub(crate) fn new(case: Case) -> Self {
        let mut driver =
            Driver::with_limits(common::VHOST, Limits { page_records_max: 4, ..Limits::default() });
        driver.bodies = backlog::BODIES;

        let mut translator = Translator::default();
        let start = translator.translate(&mut driver, &Action::StartNode { node_id: NODE_ID }).unwrap();
        let session = common::opened_session(&driver.run_step(&start).0);

        let mut model = Model::default();
        model.replies.insert(session, Vec::new());

        let mut pair = Self { driver, model, session, case, translator, sent: Vec::new() };
        for action in pair.case.setup() {
            pair.act(action);
        }
        pair
    }

    /// Applies the action in an entry of its own, unless the model does not support it.
    pub(crate) fn act(&mut self, action: Action) {
        let Some(action) = self.case.adapt(action, &self.model) else { return };
        // Half of the short waits pass in steps, so that they do not look like an outage.
        if let Action::AdvanceTime { ms: ms @ 501..10_000 } = action
            && ms % 2 == 0
            && self.model.time_to_next_expiry().is_some()
        {
            self.act(Action::AdvanceTime { ms: 500 });
            return self.act(Action::AdvanceTime { ms: ms - 500 });
        }
        if let Action::Scan { count, .. } = action {
            return self.scan(count);
        }
        if let Action::MoveDeadLetters { count, .. } = action {
            return self.move_dead_letters(count);
        }

        let Some(step) = self.translator.translate(&mut self.driver, &action) else {
            // If no lease exists to settle, purge instead. That keeps backlogs short and comparisons fast.
            if matches!(action, Action::SettleHeld { .. }) {
                self.act(Action::Purge { queue: QUEUES[0], before: None });
            }
            return;
        };

        match action {
            Action::AdvanceTime { .. } => self.tick(&step),
            Action::StartNode { .. } => self.restart_node(&step),
            Action::OpenProducer { producer, timeout_ms, .. } => {
                self.open_producer(step, producer, timeout_ms)
            }
            Action::Rewrite { .. } => self.apply_rewrite(&step),
            _ => {
                let reply = self.send(&step);
                self.sent.push(step.clone());
                self.translator.record(step, &reply);
            }
        }
    }

    fn tick(&mut self, step: &Step) {
        let (_, effects) = self.driver.run_step(step);

        self.model.advance_to(self.driver.time);
        self.model.run_timeouts();
        self.model.finish_entry();
        self.compare(&effects);
    }

    fn restart_node(&mut self, step: &Step) {
        let (reply, effects) = self.driver.run_step(step);

        self.model.advance_to(self.driver.time);
        self.model.end_session(self.session);
        self.model.finish_entry();

        self.session = common::opened_session(&reply);
        self.model.replies.insert(self.session, Vec::new());
        self.compare(&effects);
    }

    fn open_producer(&mut self, step: Step, name: Name, timeout_ms: u64) {
        let Op::Session(SessionOp::OpenProducer { instance, .. }) = step.envelope.op else {
            panic!("does not open a producer: {step:?}")
        };

        let (reply, effects) = self.driver.run_step(&step);
        if let Ok(Answer::ProducerOpened { session, last_sequence, .. }) = &reply {
            self.driver.set_last_sequence(*session, *last_sequence);
        }
        self.translator.record(step, &reply);

        self.model.advance_to(self.driver.time);
        let expected = self.model.open_producer(name, instance, timeout_ms, &reply);
        assert_eq!(reply.map_err(|refusal| refusal.reason()), expected);
        self.compare(&effects);
    }

    /// Scans up to `count` offsets. The model knows the published messages, so it needs no generated ones.
    fn scan(&mut self, count: u64) {
        let Some(scan) = self.driver.state().scans(None, 1).pop() else { return };
        let op = common::route_by_message(&scan, count, |offset| {
            let message = self.model.message(scan.topic, offset);
            (&message.routing_key, Some(("k", "v")), message.options)
        });
        let Op::Vhost(VhostOp::Backfill { to, .. }) = op else { panic!("not a backfill: {op:?}") };

        let (reply, effects) = self.driver.run_leader(op);
        assert_eq!(reply, Ok(Answer::Done));

        self.model.apply_scan(scan.topic, scan.queue, (scan.from, to));
        self.model.finish_entry();
        self.compare(&effects);
    }

    fn move_dead_letters(&mut self, count: u64) {
        let op = common::move_dead_letters(self.driver.state(), count, |topic, offset| {
            let message = self.model.message(topic, offset);
            (message.routing_key.clone(), message.options)
        });
        let Some(op) = op else { return };

        let (reply, effects) = self.driver.run_leader(op);
        assert_eq!(reply, Ok(Answer::Done));

        self.model.advance_to(self.driver.time);
        self.model.move_dead_letters(count);
        self.model.finish_entry();
        self.compare(&effects);
    }

    /// Applies an entry with one session operation, and checks that the model gives the same reply.
    pub(crate) fn send(&mut self, step: &Step) -> Reply {
        if matches!(step.envelope.op, Op::Vhost(VhostOp::Seek { .. })) {
            self.record_unretained();
        }
        let Applied { mut replies, effects, .. } = self.driver.apply(std::slice::from_ref(step));
        let reply = replies.remove(0);
        let log_id = self.driver.machine.applied().unwrap();
        let Origin::Session { session, sequence } = step.envelope.origin else {
            panic!("no sequence number")
        };
        let nth = usize::try_from(sequence - 1).unwrap();
        let expected = match self.model.replies.get(&session).map(|a| (a.len() as u64, a.get(nth))) {
            None => Err(self.model.producers.reason(session)),
            Some((_, Some(first))) => {
                assert_eq!(&reply, first, "a retry must get the original result");
                self.compare(&effects);
                return reply;
            }
            Some((last, None)) if sequence > last + 1 => Err(Reason::SequenceGap),
            Some(_) => {
                (self.model.now, self.model.entry) = (self.driver.time, log_id);
                let expected =
                    self.model.perform(&self.model.atomic_for_producer(session, &step.envelope.op));
                self.model.finish_entry();
                self.model.producers.touch(session, self.driver.time);
                let is_producer =
                    self.model.producers.by_name.values().any(|producer| producer.session() == session);
                let is_refused = match &expected {
                    Ok(Answer::Published { outcomes, .. }) => outcomes.iter().all(Result::is_err),
                    other => other.is_err(),
                };
                if !(is_producer && is_refused) {
                    self.model.replies.entry(session).or_default().push(reply.clone());
                }
                expected
            }
        };
        let with_log_id = |answer| match answer {
            Answer::Published { outcomes, .. } => Answer::Published { outcomes, log_id },
            Answer::Committed { appended, .. } => Answer::Committed { appended, log_id },
            other => other,
        };
        assert_eq!(
            reply.clone().map(with_placeholder_errors).map_err(|refusal| refusal.reason()),
            expected.map(with_log_id),
            "{:?}",
            step.envelope.op
        );
        self.compare(&effects);
        reply
    }

    /// Applies a compaction or merge, which must not change any observable state.
    fn apply_rewrite(&mut self, step: &Step) {
        let (reply, effects) = self.driver.run_step(step);
        assert_eq!(reply, Ok(Answer::Done));
        self.model.advance_to(self.driver.time);
        self.model.finish_entry();
        self.compare(&effects);
    }

    /// Checks that the compacted topic retains the newest message of each key.
    pub(crate) fn check_newest_per_key(&self) {
        if !self.case.compacted || self.model.auto_created.contains(COMPACTABLE_TOPIC) {
            return;
        }
        let Some((topic, stored)) = self.model.topics.get(COMPACTABLE_TOPIC) else { return };
        let state = self.driver.state();
        for (at, message) in stored.iter().enumerate().filter(|(_, message)| !message.is_dead_letter) {
            let key = message.options.key;
            let newest = key.is_some()
                && !stored[at + 1..].iter().any(|later| later.options.key == key && !later.is_dead_letter);
            assert!(!newest || state.locate(*topic, at as u64, 1).len() == 1, "{key:?} lost offset {at}");
        }
    }

    /// Tells the model which messages the topics no longer retain. The model has no blocks, so it cannot compute this.
    fn record_unretained(&mut self) {
        let state = self.driver.state();
        for (topic, stored) in self.model.topics.values() {
            let unretained =
                (0..stored.len() as u64).filter(|offset| state.locate(*topic, *offset, 1).is_empty());
            self.model.unretained.extend(unretained.map(|offset| (*topic, offset)));
        }
    }
}

/// Replaces the errors of single topics, because the model predicts only their reasons.
fn with_placeholder_errors(answer: Answer) -> Answer {
    let Answer::Published { mut outcomes, log_id } = answer else { return answer };
    outcomes
        .iter_mut()
        .filter_map(|o| o.as_mut().err())
        .for_each(|error| *error = placeholder_error(error.reason()));
    Answer::Published { outcomes, log_id }
}
