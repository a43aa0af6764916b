//! Changes the settings of a queue or a topic. If the edits would remove messages, a second dialog asks for a confirmation.

use super::dialog::Dialog;
use super::fate::Fate;
use super::field::{Field, edited, submitted};
use super::preview::Preview;
use super::{Done, deletion_mode, queue_to_change};
use crate::view::{Command, Count, shorten, without_grouping};
use crate::visit::{Failure, Visit};
use quorate_client::{ConfigureMode, v1};
use quorate_topology::{
    Declaration, Family, Form, QueueConfig, Setting, Settings, ValueKind, is_stream_topic, stream_name, table,
};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::Permission::Configure;

/// The settings that the viewer has edited.
pub(super) struct Edits {
    pub(super) settings: Settings,
    /// Each option with its new value.
    pub(super) options: Vec<(&'static str, String)>,
}

/// The effect of submitted edits.
struct Review {
    edits: Edits,
    deleted: v1::Deletion,
    /// The fate of the deleted messages.
    fate: Fate,
    /// See [`Edits::check_destination`].
    destination: Fate,
}

impl Edits {
    /// An empty field stands for the default.
    pub(super) fn of(visit: &Visit, family: Family) -> Result<Self, Failure> {
        let mut edits = Self { settings: Settings::new(), options: Vec::new() };

        for setting @ Setting { key, .. } in family.settings() {
            let text = match edited(visit, key).map(str::trim) {
                None => continue,
                Some("") => setting.reset_word().to_owned(),
                Some(text) if setting.parse(text).is_err() => without_grouping(text),
                Some(text) => text.to_owned(),
            };

            let value = setting.parse(&text).map_err(|error| Failure::invalid(format!("{key}: {error}")))?;
            edits.settings.insert(key, value);
            edits.options.push((key, text));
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

    /// Looks up the queue to which the edits send dead letters. The node checks a dead-letter exchange itself.
    pub(super) async fn check_destination(&self, visit: &Visit, new: &QueueConfig) -> Result<Fate, Failure> {
        let is_chosen = [table::DEAD_LETTER_EXCHANGE, table::DEAD_LETTER_ROUTING_KEY]
            .into_iter()
            .any(|setting| self.settings.get(setting).is_some());
        let exchange =
            new.dead_letter_topic.as_ref().filter(|name| is_chosen && name.as_str() == DEFAULT_EXCHANGE);
        let routing_key = new.dead_letter_routing_key.as_ref();

        Fate::of(visit, exchange.map(|name| name.as_str()), routing_key.map(|key| key.as_str())).await
    }

    fn command(&self, start: Command, deleted: v1::Deletion) -> Command {
        self.add_to(start).flag("yes", deleted.messages > 0)
    }
}

impl Review {
    async fn of_queue(visit: &Visit, old: &Declaration) -> Result<Self, Failure> {
        let edits = Edits::of_change(visit, Family::Queue)?;
        let deleted =
            visit.client.configure_queue(visit.name(), &edits.settings, ConfigureMode::DryRun).await?;

        let new = old.changed_by(Family::Queue, &edits.settings).map_err(Failure::invalid)?.queue_config();
        let removal = v1::QueueRemoval::new(visit.name(), deleted.messages, &old.queue_config(), &new);
        let fate = Fate::of_removal(visit, &removal).await?;
        let destination = edits.check_destination(visit, &new).await?;
        Ok(Self { edits, deleted, fate, destination })
    }

    async fn of_topic(visit: &Visit) -> Result<Self, Failure> {
        let edits = Edits::of_change(visit, Family::of_topic(visit.name()))?;
        let deleted =
            visit.client.configure_topic(visit.name(), &edits.settings, ConfigureMode::DryRun).await?;

        Ok(Self { edits, deleted, fate: Fate::Deleted, destination: Fate::Deleted })
    }

    /// Turns the form into a confirmation, if the edits need one.
    fn ask(self, visit: &Visit, form: Dialog, object: Preview, command: Command) -> Dialog {
        let Self { edits, deleted, fate, destination } = self;
        let mut dialog = form.about(object.and(&(&fate, &destination)).counting(&[deleted.messages]));

        if deleted.messages > 0 {
            let messages = deleted.messages.counted_exactly("message");
            let verb = if fate.is_loss() { "Delete" } else { "Move" };
            dialog = dialog
                .warning(
                    format!("{verb} {messages} from {}?", shorten(visit.name())),
                    format!("The new settings no longer keep them. They are {}.", fate.describe()),
                )
                .fact("Removed", format!("the oldest {messages}: about {}", deleted.bytes.size()))
                .fact("Undo", "This cannot be undone.")
                .dangerous(visit, "name", format!("Save, and {} {messages}", verb.to_lowercase()));
        }
        if let Some((question, consequence)) = destination.warning() {
            dialog = dialog.warning(question, consequence);
        }

        dialog.commands = vec![edits.command(command, deleted)];
        dialog.with_fixed_input(edits.options)
    }
}

/// Adds a field for each setting of a new object. All but the type are folded away.
pub(super) fn with_new_settings(visit: &Visit, mut dialog: Dialog, family: Family) -> Dialog {
    dialog.folded_from = Some(dialog.fields.len() + 1);

    for setting in family.settings().filter(|setting| setting.form != Form::Policy) {
        let initial = if setting.key == table::QUEUE_TYPE.key { setting.default } else { "" };
        let field =
            Field::with_value(setting.key, setting.key, submitted(visit, setting.key).unwrap_or(initial));
        dialog.fields.push(for_setting(field, setting));
    }
    dialog
}

fn for_setting(field: Field, setting: &Setting) -> Field {
    let Setting { summary, details, .. } = setting;
    let field = field.hint(format!("{summary}. {details} If empty: {}.", setting.describe_defaults()));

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
        let current = declaration.current.get(setting).map(|value| setting.format(value)).unwrap_or_default();
        let field = Field::editing(visit, setting.key, setting.key, Some(&current), "");
        dialog.fields.push(for_setting(field, setting));
    }
    dialog.asking(
        format!("Change the settings of {}", shorten(visit.name())),
        "If a change would remove messages, you are asked first.",
    )
}

fn done(visit: &Visit, path: &str, command: &Command, deleted: v1::Deletion) -> Done {
    let text = match deleted.messages {
        0 => "The settings are saved.".to_owned(),
        count => format!("The settings are saved. They remove {}.", count.counted_exactly("message")),
    };
    Done::new(visit.link_to(path, visit.name()), text).with_command(command)
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let queue = queue_to_change(visit).await?;
    let declaration = queue.settings();
    let command = visit.command("queue configure", visit.name());

    let form = form(visit, Dialog::of_queue(visit, "Change settings"), &declaration, Family::Queue)
        .command(command.clone().option("delivery-limit", "N"));
    if !visit.is_submitted {
        return Ok(form);
    }

    Ok(match Review::of_queue(visit, &declaration).await {
        Ok(review) => review.ask(visit, form, Preview::of_queue(&queue), command),
        Err(failure) => form.refusing(failure),
    })
}

pub(super) async fn configure_queue(visit: &Visit) -> Result<Done, Failure> {
    let edits = Edits::of_change(visit, Family::Queue)?;
    let deleted = visit.client.configure_queue(visit.name(), &edits.settings, deletion_mode(visit)).await?;

    let command = edits.command(visit.command("queue configure", visit.name()), deleted);
    Ok(done(visit, "/queue", &command, deleted))
}

pub(super) async fn topic_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let name = visit.name();
    visit.require(Configure, name)?;
    let topic = visit.client.describe_topic(name).await?.topic.unwrap_or_default();

    let example = if is_stream_topic(name) { "max-age" } else { "retention-age" };
    let form = form(visit, Dialog::of_topic(visit, "Change settings"), &topic.settings(), Family::Topic)
        .command(topic_command(visit).option(example, "DURATION"));
    if !visit.is_submitted {
        return Ok(form);
    }

    Ok(match Review::of_topic(visit).await {
        Ok(review) => review.ask(visit, form, Preview::of_topic(&topic), topic_command(visit)),
        Err(failure) => form.refusing(failure),
    })
}

pub(super) async fn configure_topic(visit: &Visit) -> Result<Done, Failure> {
    let edits = Edits::of_change(visit, Family::of_topic(visit.name()))?;
    let deleted = visit.client.configure_topic(visit.name(), &edits.settings, deletion_mode(visit)).await?;

    let command = edits.command(topic_command(visit), deleted);
    Ok(done(visit, "/topic", &command, deleted))
}

fn topic_command(visit: &Visit) -> Command {
    match stream_name(visit.name()) {
        Some(stream) => visit.command("queue configure", stream),
        None => visit.command("topic configure", visit.name()),
    }
}
