//! Counts the messages that a change of policies removes, and says which of them are lost.

use super::dialog::Dialog;
use super::fate::Fate;
use super::preview::Preview;
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use futures::future::try_join_all;
use quorate_client::{ConfigureMode, v1};
use std::collections::BTreeSet;

/// The messages that a change of policies removes.
pub(super) struct Removals {
    pub(super) total: u64,
    /// The queues that lose the most, with the fate of their messages.
    largest: Vec<(v1::QueueRemoval, Fate)>,
}

impl Removals {
    pub(super) async fn of(visit: &Visit, request: v1::ChangePolicyRequest) -> Result<Self, Failure> {
        let change = visit.client.change_policy(request, ConfigureMode::DryRun).await?;
        let fates =
            try_join_all(change.removals.iter().map(|removal| Fate::of_removal(visit, removal))).await?;

        Ok(Self { total: change.removed_messages, largest: change.removals.into_iter().zip(fates).collect() })
    }

    /// Number of messages that are not known to be moved.
    fn lost(&self) -> u64 {
        let moved = self.largest.iter().filter(|(_, fate)| !fate.is_loss());

        self.total.saturating_sub(moved.map(|(removal, _)| removal.messages).sum())
    }

    /// A new kind of loss makes the preview outdated, even if the viewer has included later messages.
    pub(super) fn add_to(&self, preview: Preview) -> Preview {
        let losses = self.largest.iter().filter(|(_, fate)| fate.is_loss()).map(|(_, fate)| fate.describe());
        let preview = preview.and(&BTreeSet::from_iter(losses)).counting(&[self.total, self.lost()]);

        self.largest
            .iter()
            .fold(preview, |preview, (removal, _)| preview.counting_in(&removal.queue, removal.messages))
    }

    /// Adds the question about these messages, if there are any.
    pub(super) fn warn(&self, dialog: Dialog, visit: &Visit, button: &str) -> Dialog {
        if self.total == 0 {
            return dialog;
        }

        let unnamed =
            self.total.saturating_sub(self.largest.iter().map(|(removal, _)| removal.messages).sum());
        let fate = match self.lost() {
            0 => "They are moved as dead letters.".to_owned(),
            lost if unnamed > 0 => format!("Up to {} of them are lost.", lost.grouped()),
            lost if lost < self.total => {
                format!("Of these, {} are lost, and the others are moved.", lost.grouped())
            }
            _ => "They are lost.".to_owned(),
        };
        let mut dialog = dialog.warning(
            format!("This removes {}. Continue?", self.total.counted_exactly("waiting message")),
            format!("They exceed the new limits of their queues. {fate} This cannot be undone."),
        );

        for (v1::QueueRemoval { queue, messages, .. }, fate) in &self.largest {
            dialog = dialog.fact(
                &shorten(queue),
                format!("{}: {}.", messages.counted_exactly("message"), fate.describe()),
            );
        }
        if unnamed > 0 {
            dialog = dialog.fact("Other queues", unnamed.counted_exactly("message"));
        }
        dialog.dangerous(visit, "name of the policy", button)
    }
}
