//! The flow control of a consumer of AMQP 1.0.
//!
//! Link credit counts the messages that may still be sent, and the credit in the virtual host counts held messages. The
//! protocol converts the one to the other, so the credit can change with every settle. A consumer therefore does not wait for a change.

use super::{Mode, Slot, Turn};
use crate::event::{Events, OpenEvent, Wait, wait_for};
use futures::FutureExt;
use quorate_amqp::Protocol;
use quorate_types::simulation;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// With this many unanswered changes, a consumer waits for the next one. That bounds the work that a flood of flows can cause.
const UNANSWERED_CREDITS_MAX: u32 = 256;

/// How often a drain looks whether the messages that it waits for have gone to other consumers.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A [`quorate_amqp::Request::Drain`] that is not answered yet.
pub(super) struct Drain {
    number: u64,
    stage: Stage,
    /// Ends with [`OpenEvent::CaughtUp`].
    wait: Option<Wait>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The local replica may lack confirmed messages.
    CatchingUp,
    /// The link gets all messages for which it has credit.
    Delivering,
    /// The virtual host must first apply the lower credit. After an earlier answer, it could lease a message to a link that
    /// cannot send it, and the drain of another link would miss that message.
    Withdrawing,
}

impl Drain {
    /// The credit is not raised in this time. So a client that polls an empty queue writes nothing to the log.
    pub(super) fn is_catching_up(&self) -> bool {
        self.stage == Stage::CatchingUp
    }
}

impl Slot {
    /// Returns whether the consumer needs a turn.
    pub(crate) fn set_link_credit(&mut self, credit: u32, protocol: &dyn Protocol, events: &Events) -> bool {
        let consumer = self.id();
        self.attachment.consumer.request_credit(credit);

        let is_resumed = matches!(self.mode, Mode::Held | Mode::Paused)
            && protocol.link_credit(self.channel, consumer) > Some(0);
        if is_resumed {
            self.mode = Mode::Active;
        }

        let credit = self.wanted_credit();
        if matches!(self.mode, Mode::Active | Mode::Held)
            && self.must_submit_credit()
            && self.unanswered_credits < UNANSWERED_CREDITS_MAX
            && let Ok(answer) = self.attachment.consumer.set_credit(credit)
        {
            self.submitted_credit = Some(credit);
            self.unanswered_credits += 1;
            wait_for(
                events,
                answer.map(move |is_applied| OpenEvent::LinkCreditAnswered { consumer, is_applied }),
            );
        }

        is_resumed || self.must_submit_credit() || self.attachment.consumer.next_check().is_some()
    }

    /// Returns whether the consumer needs a turn, in which it submits its credit again or continues its drain.
    pub(crate) fn record_link_credit_answered(&mut self, is_applied: bool) -> bool {
        self.unanswered_credits -= 1;
        self.submitted_credit = self.submitted_credit.filter(|_| is_applied);

        !is_applied || self.drain.is_some()
    }

    pub(crate) fn begin_drain(&mut self, number: u64, events: &Events) {
        let consumer = self.id();
        let vhost = Arc::clone(self.attachment.consumer.vhost());
        let wait = Wait::new(events, async move {
            let is_skipped = simulation::bug_enabled("a drain does not catch up");

            OpenEvent::CaughtUp { consumer, result: if is_skipped { Ok(()) } else { vhost.catch_up().await } }
        });

        self.drain = Some(Drain { number, stage: Stage::CatchingUp, wait: Some(wait) });
    }

    pub(crate) fn record_caught_up(&mut self) {
        if let Some(drain) = &mut self.drain {
            drain.stage = drain.stage.max(Stage::Delivering);
            drain.wait = None;
        }
    }

    /// Takes the next steps of the drain, if there is one. Returns whether the consumer needs a turn.
    pub(crate) fn continue_drain(&mut self, turn: &mut Turn<'_>) -> bool {
        let is_due = |drain: &&mut Drain| !drain.is_catching_up() && !self.is_changing_credit;
        let Some(drain) = self.drain.as_mut().filter(is_due) else { return false };
        let attached = &mut self.attachment.consumer;
        let (consumer, number) = (attached.id(), drain.number);

        // Room on the channel or the socket gives the consumer its next turn.
        let has_credit = turn.protocol.link_credit(self.channel, consumer) > Some(0);
        if has_credit && attached.has_runs() {
            return false;
        }

        if drain.stage == Stage::Delivering {
            if has_credit && !attached.is_drained() {
                if self.mode == Mode::Active {
                    let check = sleep(DRAIN_CHECK_INTERVAL)
                        .map(move |()| OpenEvent::CaughtUp { consumer, result: Ok(()) });
                    drain.wait.get_or_insert_with(|| Wait::new(turn.events, check));
                }
                return false;
            }

            drain.stage = Stage::Withdrawing;
            if let Some(credit) = turn.protocol.withdraw_credit(self.channel, consumer, number) {
                attached.request_credit(credit);
            }
        }

        if self.must_submit_credit() || self.unanswered_credits > 0 {
            return self.must_submit_credit();
        }

        turn.protocol.drained(self.channel, consumer, number, self.attachment.consumer.queue_length());
        self.drain = None;
        true
    }
}
