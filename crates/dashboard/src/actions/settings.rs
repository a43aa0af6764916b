//! Changes the settings of a queue or a topic.
//!
//! Only the fields that the viewer has edited are changed, so a form that was open for a while does not revert the changes
//! of other users. If the edits would delete messages, a second dialog asks for a confirmation.

use super::dialog::{Dialog, Field};
use super::{Done, queue_to_change, require_typed_name};
use crate::view::{Command, Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{ConfigureMode, v1};
use quorate_topology::{
    Declaration, Family, Form, Setting, Settings, ValueKind, is_stream_topic, stream_name, table,
};
use quorate_types::Permission::Configure;

/// The settings that the viewer has edited.
pub(super) struct Edits {
    pub(super) settings: Settings,
    /// Each option with its new value.
    options: Vec<(&'static str, String)>,
}

impl Edits {
    /// An empty field stands for the default.
    pub(super) fn of(visit: &Visit, family: Family) -> Result<Self, Failure> {
        let mut edits = Self { settings: Settings::new(), options: Vec::new() };

        for setting @ Setting { key, .. } in family.settings().filter(|_| visit.is_submitted) {
            let original = visit.params.get(&original_name(key));
            let Some(text) = visit.params.find(key).map(str::trim).filter(|text| *text != original) else {
                continue;
            };
            let text = if text.is_empty() { setting.reset_word() } else { text };

            edits.settings.insert(
                key,
                setting.parse(text).map_err(|error| Failure::invalid(format!("{key}: {error}")))?,
            );
            edits.options.push((key, text.to_owned()));
        }
        Ok(edits)
    }

    fn of_change(visit: &Visit, family: Family) -> Result<Self, Failure> {
        Some(Self::of(visit, family)?)
            .filter(|edits| !edits.options.is_empty())
            .ok_or_else(|| Failure::invalid("no setting was edited"))
    }

    pub(super) fn add_to(&self, command: Command) -> Command {
        self.options.iter().fold(command, |command, (option, value)| command.option(option, value))
    }

    fn command(&self, start: Command, deleted: v1::Deletion) -> Command {
        self.add_to(start).flag("yes", deleted.messages > 0)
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

/// Adds a field for each setting of a new object. All but the type are folded away.
pub(super) fn with_new_settings(visit: &Visit, mut dialog: Dialog, family: Family) -> Dialog {
    dialog.folded_from = Some(dialog.fields.len() + 1);

    for setting in family.settings().filter(|setting| setting.form != Form::Policy) {
        // A crafted link must not fill in a value that the viewer cannot see.
        let submitted = visit.params.find(setting.key).filter(|_| visit.is_submitted);
        let initial = if setting.key == table::QUEUE_TYPE.key { setting.default } else { "" };
        dialog.fields.push(field(setting, submitted.unwrap_or(initial)));
    }
    dialog
}

fn field(setting: &'static Setting, value: &str) -> Field {
    let Setting { key, summary, details, .. } = setting;
    let field = Field::with_value(key, key, value)
        .hint(format!("{summary}. {details} If empty: {}.", setting.describe_defaults()));

    match setting.kind {
        ValueKind::Flag => field.choice(&["", "false", "true"]),
        ValueKind::Choice(words) => field.choice(&[&[""], words].concat()),
        _ => field,
    }
}

/// Adds a field for each changeable setting, with the object's own value.
fn form(visit: &Visit, mut dialog: Dialog, declaration: &Declaration, family: Family) -> Dialog {
    for setting in declaration
        .object_type(family)
        .settings()
        .filter(|setting| setting.form != Form::Policy && !setting.is_fixed)
    {
        let option = setting.key;
        let current = declaration.current.get(setting).map(|value| setting.format(value)).unwrap_or_default();
        // Ignore parameters until the form is submitted, so that a crafted link cannot fill in values.
        let submitted =
            |name: &str| visit.params.find(name).filter(|_| visit.is_submitted).unwrap_or(&current);
        dialog.target = dialog.target.with(&original_name(option), submitted(&original_name(option)));
        dialog.fields.push(field(setting, submitted(option)));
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
        count => format!("The settings are saved. They delete {}.", count.counted_exactly("message")),
    };
    Done::new(visit.link_to(path, visit.name()), text).with_command(command)
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let declaration = queue_to_change(visit).await?.settings();
    let (name, dialog) = (visit.name(), Dialog::of_queue(visit, "Change settings"));
    let command = visit.command("queue configure", name);
    if let Ok(edits) = Edits::of_change(visit, Family::Queue)
        && let Ok(deleted) = visit.client.configure_queue(name, &edits.settings, ConfigureMode::DryRun).await
        && deleted.messages > 0
    {
        return Ok(edits.confirmation(visit, dialog, command, deleted));
    }
    Ok(form(visit, dialog, &declaration, Family::Queue).command(command.option("delivery-limit", "N")))
}

pub(super) async fn configure_queue(visit: &Visit) -> Result<Done, Failure> {
    let edits = Edits::of_change(visit, Family::Queue)?;
    let configure = |mode| visit.client.configure_queue(visit.name(), &edits.settings, mode);
    let deleted = configure(permitted_mode(visit, configure(ConfigureMode::DryRun).await?)?).await?;
    let command = edits.command(visit.command("queue configure", visit.name()), deleted);
    Ok(done(visit, "/queue", &command, deleted))
}

pub(super) async fn topic_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (name, dialog) = (visit.name(), Dialog::of_topic(visit, "Change settings"));
    visit.require(Configure, name)?;
    let topic = visit.client.describe_topic(name).await?.topic.unwrap_or_default();
    let command = topic_command(visit);
    if let Ok(edits) = Edits::of_change(visit, Family::of_topic(visit.name()))
        && let Ok(deleted) = visit.client.configure_topic(name, &edits.settings, ConfigureMode::DryRun).await
        && deleted.messages > 0
    {
        return Ok(edits.confirmation(visit, dialog, command, deleted));
    }
    Ok(form(visit, dialog, &topic.settings(), Family::Topic)
        .command(command.option(if is_stream_topic(name) { "max-age" } else { "retention-age" }, "DURATION")))
}

pub(super) async fn configure_topic(visit: &Visit) -> Result<Done, Failure> {
    let edits = Edits::of_change(visit, Family::of_topic(visit.name()))?;
    let configure = |mode| visit.client.configure_topic(visit.name(), &edits.settings, mode);
    let deleted = configure(permitted_mode(visit, configure(ConfigureMode::DryRun).await?)?).await?;
    let command = edits.command(topic_command(visit), deleted);
    Ok(done(visit, "/topic", &command, deleted))
}

fn topic_command(visit: &Visit) -> Command {
    match stream_name(visit.name()) {
        Some(stream) => visit.command("queue configure", stream),
        None => visit.command("topic configure", visit.name()),
    }
}
