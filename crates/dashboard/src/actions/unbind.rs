//! Removes a binding of a topic. The parameters `target` and `binding` select it. If several bindings remain, the viewer
//! chooses one first.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, Input};
use super::preview::{Preview, hash};
use crate::view::{Command, Count, preview, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::{format_binding, format_topic_binding};
use quorate_client::{Reason, Refusal, TopicContents, v1};
use quorate_types::HIDDEN_NAME;
use quorate_types::Permission::Configure;

/// A longer list would be of no use. The page of a queue links to its own bindings.
const CHOICES_MAX: usize = 1_000;

#[derive(Debug)]
enum Binding {
    ToQueue(v1::Binding),
    ToTopic(v1::TopicBinding),
}

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_leader()?;
    let details = visit.client.describe_topic(visit.name()).await?;

    let mut bindings = selected(visit, &details)?;
    bindings.retain(|binding| visit.may(Configure, binding.owner()) && binding.target() != HIDDEN_NAME);
    visit.require_that(!bindings.is_empty(), "configure for the bound queue")?;
    let [binding] = bindings.as_slice() else { return Ok(choice_dialog(visit, &bindings)) };

    let topic = shorten(visit.name());
    let target = shorten(binding.target());
    let mut dialog = Dialog::of_topic(visit, "Remove a binding")
        .asking(
            format!("Remove this binding from {topic} to {target}?"),
            format!("{target} no longer receives new messages that match only this binding."),
        )
        .fact("Removed", binding.describe())
        .fact("Kept", format!("the messages that {target} has already received"))
        .fact("Undo", "Bind it again. It misses the messages that are published in between.")
        .dangerous(visit, "name of the topic", "Remove the binding");

    let stored = details.topic.clone().unwrap_or_default();
    let mut preview = Preview::of_topic(&stored);
    let is_last = details.bindings.len() + details.topic_bindings.len() == 1;
    if is_last && stored.config().delete_when_unused {
        let messages = TopicContents::of(&details).retained;
        let text = format!(
            "{topic} with its {}, because this is its last binding",
            messages.counted_exactly("retained message")
        );
        dialog = dialog.fact("Also deleted", text);
        preview = preview.and(&is_last).counting(&[messages]);
    }
    dialog.target = visit.link_to("/actions/unbind", visit.name()).with("binding", binding.id());
    dialog.commands.extend(binding.command(visit));
    Ok(dialog.confirming(preview))
}

pub(super) async fn unbind(visit: &Visit) -> Result<Done, Failure> {
    let bindings = selected(visit, &visit.client.describe_topic(visit.name()).await?)?;
    let [binding] = bindings.as_slice() else { return Err(Failure::Unconfirmed) };

    match binding {
        Binding::ToQueue(binding) => visit.client.remove_binding(binding.clone()).await?,
        Binding::ToTopic(binding) => visit.client.remove_topic_binding(binding.clone()).await?,
    }

    // The topic may have been deleted with its last binding.
    let exists = visit.client.describe_topic(visit.name()).await.is_ok();
    let next = if exists { visit.link_to("/topic", visit.name()) } else { visit.link("/topics") };
    Ok(Done::new(next, format!("The binding to {} is removed.", shorten(binding.target()))))
}

fn choice_dialog(visit: &Visit, bindings: &[Binding]) -> Dialog {
    let choices = bindings
        .iter()
        .take(CHOICES_MAX)
        .map(|binding| (binding.id(), preview(binding.describe().as_bytes())));

    Dialog::of_topic(visit, "Remove a binding")
        .asking(
            format!("Which binding of {} should be removed?", shorten(visit.name())),
            "The next page asks you to confirm.",
        )
        .field(Field::new(visit, "binding", "Binding", "").input(Input::Choice(choices.collect())))
        .first_step()
}

/// The bindings that match the parameters. Fails if no binding matches.
fn selected(visit: &Visit, details: &v1::DescribeTopicResponse) -> Result<Vec<Binding>, Failure> {
    let to_queues = details.bindings.iter().cloned().map(Binding::ToQueue);
    let to_topics = details.topic_bindings.iter().cloned().map(Binding::ToTopic);
    let bindings: Vec<Binding> = to_queues
        .chain(to_topics)
        .filter(|binding| visit.params.given("target").is_none_or(|target| target == binding.target()))
        .filter(|binding| visit.params.given("binding").is_none_or(|id| id == binding.id()))
        .collect();

    if bindings.is_empty() {
        return Err(Failure::Refused(Refusal::new(Reason::BindingNotFound, "the topic has no such binding")));
    }
    Ok(bindings)
}

impl Binding {
    /// A hash of all fields. The headers of a binding can be too long for a URL, and its place in the list can change.
    fn id(&self) -> String {
        hash(self)
    }

    fn target(&self) -> &str {
        match self {
            Self::ToQueue(binding) => &binding.queue,
            Self::ToTopic(binding) => &binding.to,
        }
    }

    /// The name that a user must be permitted to configure in order to remove the binding.
    fn owner(&self) -> &str {
        match self {
            Self::ToQueue(binding) => &binding.queue,
            Self::ToTopic(binding) => &binding.from,
        }
    }

    fn describe(&self) -> String {
        let target = shorten(self.target());
        match self {
            Self::ToQueue(binding) => format!("queue {target}: {}", format_binding(binding)),
            Self::ToTopic(binding) => {
                format!("topic {target}: {}", format_topic_binding(binding))
            }
        }
    }

    /// `None` if the command line cannot express the binding's headers.
    fn command(&self, visit: &Visit) -> Option<Command> {
        match self {
            Self::ToQueue(binding) => {
                let command = visit.command("queue unbind", &binding.queue).argument(&binding.topic);
                with_headers(
                    with_filter(command, &binding.filter, binding.filter_kind()),
                    binding.headers.as_ref(),
                )
            }
            Self::ToTopic(binding) => {
                let command = visit.command("topic unbind", &binding.from).argument(&binding.to);
                with_headers(
                    with_filter(command, &binding.filter, binding.filter_kind()),
                    binding.headers.as_ref(),
                )
            }
        }
    }
}

fn with_filter(command: Command, filter: &str, kind: v1::FilterKind) -> Command {
    let kind = match kind {
        v1::FilterKind::Unspecified | v1::FilterKind::Pattern => "pattern",
        v1::FilterKind::Exact => "exact",
        v1::FilterKind::All => "all",
    };

    command.argument(filter).option("filter-kind", kind)
}

fn with_headers(mut command: Command, required: Option<&v1::HeaderMatch>) -> Option<Command> {
    let Some(required) = required else { return Some(command) };

    let strings = required.headers.iter().map(|header| ("header", header));
    let others = required.json_headers.iter().map(|header| ("json-header", header));
    for (option, v1::Header { name, value }) in strings.chain(others) {
        let header = format!("{name}={}", std::str::from_utf8(value).ok()?);
        if name.contains('=') || header.contains('\0') {
            return None;
        }
        command = command.option(option, header);
    }

    let rule = (required.rule() == v1::MatchRule::Any).then_some("any");
    required.names.is_empty().then(|| command.options("match", rule))
}
