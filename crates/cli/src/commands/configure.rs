//! Shared by `topic configure` and `queue configure`: the confirmation of a change that deletes messages.

use crate::output::failure::Failure;
use crate::output::{Output, counted};
use clap::Args;
use quorate_client::syntax::format_rounded_size;
use quorate_client::{CallError, ConfigureMode, Reason, Refusal, v1};

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    /// Make the change even if it deletes messages.
    #[arg(long)]
    yes: bool,
    /// Only show how many messages the change would delete.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

impl Confirmation {
    pub(super) fn mode(self) -> ConfigureMode {
        match (self.dry_run, self.yes) {
            (true, _) => ConfigureMode::DryRun,
            (false, true) => ConfigureMode::AllowDeletion,
            (false, false) => ConfigureMode::KeepMessages,
        }
    }

    pub(super) fn is_dry_run(self) -> bool {
        self.dry_run
    }

    /// Prints the result of a change. `kind` is "topic" or "queue".
    pub(super) fn report(
        self,
        (kind, name): (&str, &str),
        deleted: v1::Deletion,
        output: Output,
    ) -> Result<(), Failure> {
        let amount =
            format!("{} ({})", counted(deleted.messages, "message"), format_rounded_size(deleted.bytes));

        // A new expiry deletes the messages later, and only if no consumer comes.
        let text = match (self.dry_run, deleted.messages) {
            (true, _) => format!("the change would delete {amount} of {kind} {name}"),
            (false, 0) => format!("updated {kind} {name}"),
            (false, _) => format!("updated {kind} {name}; its new settings delete {amount}"),
        };

        // The response for a topic has the same field.
        output.result(text, &v1::ConfigureQueueResponse { deleted: Some(deleted) })
    }
}

/// Converts the error, and suggests `--yes` if the change was refused because it would delete messages.
pub(super) fn suggest_yes(error: CallError) -> Failure {
    match error {
        CallError::Refused(Refusal { reason: reason @ Reason::WouldDeleteMessages, message }) => {
            Failure::Refused(Refusal::new(reason, format!("{message}; add --yes to delete them")))
        }
        error => error.into(),
    }
}

pub(super) fn nothing_to_change(kind: &str) -> Failure {
    Failure::Usage(format!("no setting was given: `quorate {kind} configure --help` lists the settings"))
}
