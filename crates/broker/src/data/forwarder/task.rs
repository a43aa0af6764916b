//! The forwarder's task: sends queued operations to the group's leader, and retries with backoff.
//!
//! Before it can send, the task opens a [`Link`] to the leader, and the *gateway's session*: this node's own session
//! with the group, which makes resending safe.

use super::handle::{Backlog, Command, ForwarderParts, stopped};
use super::link::{Link, LinkEvents, Request, Route, link_lost};
use super::queue::{NextStep, Queue};
use crate::data::batcher::{LinkResponse, Outcome};
use quorate_machine::{Answer, Envelope, Op, Origin, SessionOp};
use quorate_types::{Backoff, Reason, Refusal, Rope, SessionId};
use quorate_wire::slow_transfer_time;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The request ID of the `OpenNodeSession` that opens the gateway's session. No queued operation ever has this ID.
const OPEN_SESSION_ID: u64 = u64::MAX;
/// From 20 ms, the backoff grows to 320 ms between attempts, less than an election takes.
const BACKOFF_FACTOR_MAX: u32 = 16;
/// While no answers arrive, operations whose callers are gone are discarded at this interval.
const DISCARD_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of commands or responses handled per wake-up, so that other events are not starved.
const EVENTS_PER_WAKE_MAX: usize = 1_024;

pub(super) struct Task {
    parts: ForwarderParts,
    commands: mpsc::Receiver<Command>,
    session: watch::Sender<Option<SessionId>>,
    renew: watch::Receiver<Option<SessionId>>,
    backlog: Arc<Backlog>,
    queue: Queue,
    link: Option<(Route, Link)>,
    /// The ID of the current link. Events from earlier links are ignored.
    link_number: u64,
    is_session_requested: bool,
    backoff: Backoff,
    /// The end of the current backoff. The task sends no operation until then.
    wait_until: Option<Instant>,
    /// When the link was opened, last answered, or went from idle to having an operation in flight.
    last_progress: Instant,
    /// The start of the current `DISCARD_INTERVAL`. Reset by a reply, a discard, and a push to an empty queue.
    quiet_since: Instant,
    events: LinkEvents,
    answers: mpsc::UnboundedReceiver<LinkResponse>,
    broken: mpsc::UnboundedReceiver<(u64, Refusal)>,
}

impl Task {
    pub(super) fn new(
        parts: ForwarderParts,
        commands: mpsc::Receiver<Command>,
        session: watch::Sender<Option<SessionId>>,
        renew: watch::Receiver<Option<SessionId>>,
        backlog: Arc<Backlog>,
    ) -> Self {
        let (answers_tx, answers) = mpsc::unbounded_channel();
        let (broken_tx, broken) = mpsc::unbounded_channel();
        Self {
            backoff: Backoff::new(parts.options.backoff, BACKOFF_FACTOR_MAX * parts.options.backoff),
            parts,
            commands,
            session,
            renew,
            backlog,
            queue: Queue::default(),
            link: None,
            link_number: 0,
            is_session_requested: false,
            wait_until: None,
            last_progress: Instant::now(),
            quiet_since: Instant::now(),
            events: LinkEvents { answers: answers_tx, broken: broken_tx },
            answers,
            broken,
        }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let mut leadership = self.parts.routes.changed();
        loop {
            self.send_pending();
            *self.backlog.unanswered_since.lock() = self.awaits_answer().then_some(self.last_progress);
            let answer_deadline = self.answer_deadline();
            let discard_at = self.quiet_since + DISCARD_INTERVAL;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(answered) = self.answers.recv() => self.on_answers(answered),
                Some((link, refusal)) = self.broken.recv() => if link == self.link_number {
                    self.lose_link(&refusal);
                },
                changed = leadership.changed() => match changed {
                    Ok(()) => self.on_leadership(),
                    Err(_) => break,
                },
                Ok(()) = self.renew.changed() => self.on_renew(),
                () = sleep_until(self.wait_until.unwrap_or(answer_deadline)), if self.wait_until.is_some() => {
                    self.wait_until = None;
                }
                () = sleep_until(answer_deadline), if self.awaits_answer() => self.lose_link(&link_lost()),
                () = sleep_until(discard_at), if self.queue.len() > 0 => {
                    self.queue.discard_abandoned();
                    self.quiet_since = Instant::now();
                }
                command = self.commands.recv(), if self.queue.len() < self.parts.options.ops_max => match command {
                    Some(command) => self.on_command(command),
                    None => break,
                },
            }
        }
        self.finish();
    }

    /// The payloads cross the network twice before they are answered: to the leader, and on to a follower.
    fn answer_deadline(&self) -> Instant {
        let transfer_time = 2 * slow_transfer_time(self.queue.first_fragment_bytes());
        self.last_progress + self.parts.options.answer_timeout + transfer_time
    }

    /// Fails all accepted operations. Those already sent may still be applied, but this node will not learn the result.
    fn finish(&mut self) {
        self.session.send_replace(None);
        self.commands.close();
        while let Ok(command) = self.commands.try_recv() {
            self.queue.push(command);
        }
        self.queue.abandon(&stopped(self.parts.group));
        self.backlog.operations.store(0, Ordering::Relaxed);
    }

    fn on_command(&mut self, command: Command) {
        if self.queue.len() == 0 {
            self.quiet_since = Instant::now();
        }
        self.queue.push(command);
        for _ in 0..EVENTS_PER_WAKE_MAX {
            if self.queue.len() >= self.parts.options.ops_max {
                break;
            }
            let Ok(command) = self.commands.try_recv() else { break };
            self.queue.push(command);
        }
    }

    fn on_leadership(&mut self) {
        let route = self.parts.routes.route();
        if self.link.as_ref().is_none_or(|(current, _)| Some(current) != route.as_ref()) {
            self.drop_link();
        }
        // Skip the backoff: a leadership change is the likeliest moment for a retry to succeed.
        self.wait_until = None;
    }

    fn on_renew(&mut self) {
        let lost_session = *self.renew.borrow_and_update();
        if lost_session.is_some() && lost_session == *self.session.borrow() {
            // Drop the link first, which marks the outcome of the operations in flight as unknown. Unlike a
            // `SESSION_NOT_FOUND` reply on the link, a call of `Forwarder::renew` does not prove that they were not
            // applied.
            self.drop_link();
            self.lose_session();
        }
    }

    /// Returns whether a request to another node is unanswered. A local link needs no timeout: it loses nothing, and
    /// resending would only pile up duplicates.
    fn awaits_answer(&self) -> bool {
        matches!(self.link, Some((Route::Remote { .. }, _)))
            && (self.queue.in_flight() > 0 || (self.is_session_requested && self.session.borrow().is_none()))
    }

    /// Opens a link and a session if needed, then sends queued operations up to the in-flight limit.
    fn send_pending(&mut self) {
        if self.wait_until.is_some() || (self.link.is_none() && !self.open_link()) {
            return;
        }
        if self.session.borrow().is_none() {
            if !self.is_session_requested {
                self.is_session_requested = true;
                if let Some(newest) = self.parts.routes.newest_boot() {
                    // The group may know a higher boot ID than this disk, if the disk was lost and the wall clock went
                    // back.
                    self.parts.boots.raise_above(newest);
                }
                let op = Op::Session(SessionOp::OpenNodeSession {
                    node: self.parts.me,
                    boot: self.parts.boots.next(),
                });
                self.send(OPEN_SESSION_ID, Envelope { origin: Origin::Unnumbered, op }, Rope::new());
            }
            return;
        }
        while self.link.is_some() && self.queue.in_flight() < self.parts.options.in_flight_ops_max {
            let was_idle = self.queue.in_flight() == 0;
            let Some((id, envelope, fragment)) = self.queue.send_next() else { break };
            if was_idle {
                self.last_progress = Instant::now();
            }
            self.send(id, envelope, fragment);
        }
        self.update_pending_operations();
    }

    fn open_link(&mut self) -> bool {
        let Some(route) = self.parts.routes.route() else { return false };
        self.link_number += 1;
        self.last_progress = Instant::now();
        let link = self.parts.routes.open(&route, self.link_number, self.events.clone());
        self.link = Some((route, link));
        true
    }

    fn send(&mut self, id: u64, envelope: Envelope, fragment: Rope) {
        if let Some((_, link)) = &self.link
            && let Err(refusal) = link.send(Request { id, envelope, fragment })
        {
            self.lose_link(&refusal);
        }
    }

    fn on_answers(&mut self, first: LinkResponse) {
        self.on_answer(first);
        for _ in 1..EVENTS_PER_WAKE_MAX {
            let Ok(response) = self.answers.try_recv() else { break };
            self.on_answer(response);
        }
        self.update_pending_operations();
    }

    fn on_answer(&mut self, LinkResponse { link, id, outcome, .. }: LinkResponse) {
        if link != self.link_number || self.link.is_none() {
            return;
        }
        self.last_progress = Instant::now();
        if matches!(outcome, Outcome::Replied(_)) {
            self.quiet_since = self.last_progress;
        }
        if id == OPEN_SESSION_ID {
            return self.on_session_answer(outcome);
        }
        match self.queue.answer(id, outcome) {
            NextStep::Continue => {
                self.backoff.reset();
                *self.backlog.advanced_at.lock() = Some(self.last_progress);
            }
            NextStep::Resend(refusal) => self.lose_link(&refusal),
            NextStep::OpenSession => self.lose_session(),
        }
    }

    fn on_session_answer(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Replied(Ok(Answer::SessionOpened { session })) => {
                tracing::debug!(group = %self.parts.group, %session, "the node's session with the group is open");
                self.backoff.reset();
                self.queue.session_opened(session);
                self.session.send_replace(Some(session));
            }
            Outcome::Replied(Ok(other)) => {
                let text = format!("unexpected answer when opening a session: {other:?}");
                self.lose_link(&Refusal::new(Reason::NotReady, text));
            }
            // This includes STALE_BOOT: the next attempt uses a higher boot ID.
            Outcome::Replied(Err(refusal)) | Outcome::Retry(refusal) => self.lose_link(&refusal),
        }
    }

    /// Drops a failed link. After a backoff, the task resends from the oldest unanswered operation.
    fn lose_link(&mut self, refusal: &Refusal) {
        let wait = self.backoff.next_delay();
        self.parts.metrics.forward_retries.inc();
        tracing::debug!(group = %self.parts.group, %refusal, ?wait, "resending unanswered operations");
        self.drop_link();
        self.wait_until = Some(Instant::now() + wait);
    }

    fn drop_link(&mut self) {
        if self.link.take().is_some() {
            // Change the ID so that late responses from the old link are ignored.
            self.link_number += 1;
        }
        self.is_session_requested = false;
        self.queue.link_lost();
    }

    fn lose_session(&mut self) {
        tracing::info!(group = %self.parts.group, "the group does not know the node's session: opening a new one");
        self.queue.session_lost();
        self.session.send_replace(None);
        self.drop_link();
        self.update_pending_operations();
    }

    fn update_pending_operations(&self) {
        let pending_count = self.queue.len() + self.commands.len();
        self.backlog.operations.store(pending_count, Ordering::Relaxed);
    }
}

#[cfg(test)]
#[path = "task_tests.rs"]
mod tests;
