//! Stores messages in another broker than Quorate, with publisher confirms.

use super::copy::Copier;
use super::peer::Peer;
use super::problem::Problem;
use super::source::Held;
use quorate_amqp::client::{Event, Input, Unconfirmed};

/// A channel in confirm mode.
#[derive(Default)]
pub(super) struct Confirms {
    /// The index of each message in the current batch.
    unconfirmed: Unconfirmed<usize>,
}

impl Confirms {
    /// Publishes a batch, and marks the messages that are confirmed. Returns how many of them an exchange has discarded.
    ///
    /// After a refusal it waits for the other confirms, so that those messages are not published again.
    pub(super) async fn store(
        &mut self,
        peer: &mut Peer,
        batch: &mut [Held],
        copier: &Copier<'_>,
        may_discard: bool,
    ) -> Result<u64, Problem> {
        for (index, held) in batch.iter().enumerate().filter(|(_, held)| !held.is_stored) {
            copier.publish(peer, &held.message)?;
            self.unconfirmed.push(index);
        }

        let mut discarded = 0;
        let mut is_unroutable = false;
        let mut is_nacked = false;

        while !self.unconfirmed.is_empty() {
            match peer.next().await? {
                Input::Event(Event::Returned { .. }) if may_discard => discarded += 1,
                // A return precedes the ack of its message, but does not name it. So no later ack counts.
                Input::Event(Event::Returned { .. }) => is_unroutable = true,
                Input::Event(Event::Confirm(confirm)) => {
                    is_nacked |= !confirm.is_ack;
                    for index in self.unconfirmed.resolve(confirm) {
                        batch[index].is_stored = confirm.is_ack && !is_unroutable;
                    }
                }
                _ => {}
            }
        }

        if is_unroutable {
            return Err(Problem::Unroutable);
        }
        if is_nacked { Err(Problem::Nacked) } else { Ok(discarded) }
    }
}
