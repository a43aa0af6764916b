//! Changes the settings of a queue or a topic.
//!
//! Only the fields that the viewer has edited are changed, so a form that was open for a while does not revert the changes
//! of other users. If the edits would delete messages, a second dialog asks for a confirmation.

use super::dialog::{Dialog, Field};
use super::{Done, queue_to_change, require_typed_name};
use crate::view::{Command, Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{ConfigureMode, QueueSettings, Setting, SettingTable, TopicSettings, ValueForm, v1};
use quorate_types::Permission::Configure;

/// The settings that the viewer has edited.
struct Edits<S> {
    settings: S,
    /// Each option with its new value.
    options: Vec<(&'static str, String)>,
}

impl<S: SettingTable> Edits<S> {
    fn of(visit: &Visit) -> Result<Self, Failure> {
        let mut settings = S::default();
        let mut options = Vec::new();

        for setting @ Setting { option, label, .. } in S::ALL.iter().filter(|_| visit.is_submitted) {
            let original = visit.params.get(&original_name(option));
            if let Some(text) = visit.params.find(option).map(str::trim).filter(|text| *text != original) {
                setting
                    .set(&mut settings, text)
                    .map_err(|error| Failure::invalid(format!("{label}: {error}")))?;
                options.push((*option, text.to_owned()));
            }
        }
        if options.is_empty() {
            Err(Failure::invalid("no setting was edited"))
        } else {
            Ok(Self { settings, options })
        }
    }

    fn command(&self, start: Command, deleted: v1::Deletion) -> Command {
        self.options
            .iter()
            .fold(start, |command, (option, value)| command.option(option, value))
            .flag("yes", deleted.messages > 0)
    }

    /// The dialog that confirms a deletion. The edits are in its target URL instead of in fields, so the viewer
    /// confirms exactly the edits that the dry run has checked.
    fn confirmation(
        &self,
        visit: &Visit,
        mut dialog: Dialog,
        start: Command,
        deleted: v1::Deletion,
    ) -> Dialog {
        let messages = deleted.messages.counted_exactly("message");
        for (option, value) in &self.options {
            dialog.target = dialog.target.with(option, value);
            dialog = dialog.fact(option, value);
        }
        dialog
            .asking(
                format!("Delete {messages} from {}?", shorten(visit.name())),
                "The new settings no longer keep them.",
            )
            .fact("Deleted", format!("the oldest {messages}: about {}", deleted.bytes.size()))
            .fact("Undo", "This cannot be undone.")
            .dangerous(visit, "name", format!("Save, and delete {messages}"))
            .command(self.command(start, deleted))
    }
}

/// The parameter with the value that a field had when the form was opened.
fn original_name(option: &str) -> String {
    format!("old-{option}")
}

/// Adds a field for each setting to a dialog.
fn form<S: SettingTable>(visit: &Visit, mut dialog: Dialog, config: &S::Config) -> Dialog {
    for setting @ Setting { option, label, summary, details, .. } in S::ALL {
        let current = setting.value_in(config);
        // Ignore parameters until the form is submitted, so that a crafted link cannot fill in values.
        let submitted =
            |name: &str| visit.params.find(name).filter(|_| visit.is_submitted).unwrap_or(&current);
        dialog.target = dialog.target.with(&original_name(option), submitted(&original_name(option)));
        let field = Field::with_value(option, label, submitted(option))
            .hint(format!("{summary}. {details}").trim_end());

        dialog.fields.push(match setting.form {
            ValueForm::Boolean => field.choice(&["false", "true"]),
            ValueForm::Choice(words) => field.choice(words),
            ValueForm::Text(_) => field,
        });
    }
    dialog.asking(
        format!("Change the settings of {}", shorten(visit.name())),
        "If a change would delete messages, you are asked first.",
    )
}

/// Allows the deletion that a dry run has counted only if the viewer has confirmed it.
fn permitted_mode(visit: &Visit, dry_run: v1::Deletion) -> Result<ConfigureMode, Failure> {
    match dry_run.messages {
        0 => Ok(ConfigureMode::KeepMessages),
        _ => require_typed_name(visit).map(|()| ConfigureMode::AllowDeletion),
    }
}

fn done(visit: &Visit, path: &str, command: &Command, deleted: v1::Deletion) -> Done {
    let text = match deleted.messages {
        0 => "The settings are saved.".to_owned(),
        count => format!("The settings are saved. That deleted {}.", count.counted_exactly("message")),
    };
    Done::new(visit.link_to(path, visit.name()), text).with_command(command)
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let config = queue_to_change(visit).await?.0.config.unwrap_or_default();
    let (name, dialog) = (visit.name(), Dialog::of_queue(visit, "Change settings"));
    let command = visit.command("queue configure", name);
    if let Ok(edits) = Edits::<QueueSettings>::of(visit)
        && let Ok(deleted) = visit.client.configure_queue(name, &edits.settings, ConfigureMode::DryRun).await
        && deleted.messages > 0
    {
        return Ok(edits.confirmation(visit, dialog, command, deleted));
    }
    Ok(form::<QueueSettings>(visit, dialog, &config).command(command.option("max-attempts", "N")))
}

pub(super) async fn configure_queue(visit: &Visit) -> Result<Done, Failure> {
    let edits = Edits::<QueueSettings>::of(visit)?;
    let configure = |mode| visit.client.configure_queue(visit.name(), &edits.settings, mode);
    let deleted = configure(permitted_mode(visit, configure(ConfigureMode::DryRun).await?)?).await?;
    let command = edits.command(visit.command("queue configure", visit.name()), deleted);
    Ok(done(visit, "/queue", &command, deleted))
}

pub(super) async fn topic_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (name, dialog) = (visit.name(), Dialog::of_topic(visit, "Change settings"));
    visit.require(Configure, name)?;
    let topic = visit.client.describe_topic(name).await?.topic.unwrap_or_default();
    let command = visit.command("topic configure", name);
    if let Ok(edits) = Edits::<TopicSettings>::of(visit)
        && let Ok(deleted) = visit.client.configure_topic(name, &edits.settings, ConfigureMode::DryRun).await
        && deleted.messages > 0
    {
        return Ok(edits.confirmation(visit, dialog, command, deleted));
    }
    Ok(form::<TopicSettings>(visit, dialog, &topic.config.unwrap_or_default())
        .command(command.option("retention-age", "DURATION")))
}

pub(super) async fn configure_topic(visit: &Visit) -> Result<Done, Failure> {
    let edits = Edits::<TopicSettings>::of(visit)?;
    let configure = |mode| visit.client.configure_topic(visit.name(), &edits.settings, mode);
    let deleted = configure(permitted_mode(visit, configure(ConfigureMode::DryRun).await?)?).await?;
    let command = edits.command(visit.command("topic configure", visit.name()), deleted);
    Ok(done(visit, "/topic", &command, deleted))
}
