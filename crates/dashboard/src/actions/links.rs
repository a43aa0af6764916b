//! Creates a shovel, and pauses, resumes, restarts and deletes links.

use super::dialog::{Dialog, Field, Input};
use super::{Done, require_typed_name};
use crate::pages::{Tab, link_key_of, link_title_of};
use crate::view::{Count, Url, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::shovel_definition;
use quorate_client::v1::{self, LinkAction};

const PERMISSION: &str = "administer, or the tag policymaker";

/// The key, label and hint of each field whose value is a text of the definition.
const TEXT_FIELDS: [(&str, &str, &str); 8] = [
    ("src-uri", "Source URI", "Such as amqps://user:password@example.com/shop. Empty: this virtual host."),
    ("src-queue", "Source queue", ""),
    ("src-exchange", "Or source exchange", "The shovel binds a queue of its own to it."),
    ("src-exchange-key", "Binding key", "Only for a source exchange."),
    ("dest-uri", "Destination URI", "Empty: this virtual host."),
    ("dest-queue", "Destination queue", ""),
    ("dest-exchange", "Or destination exchange", "Without both, each message keeps its exchange."),
    ("dest-exchange-key", "Routing key", "Empty: each message keeps its routing key."),
];

/// The words for one [`LinkAction`].
struct Control {
    action: LinkAction,
    label: &'static str,
    past_participle: &'static str,
    consequence: &'static str,
}

const PAUSE: Control = Control {
    action: LinkAction::Pause,
    label: "Pause",
    past_participle: "paused",
    consequence: "Its messages wait in its source until you resume it.",
};

const RESUME: Control = Control {
    action: LinkAction::Resume,
    label: "Resume",
    past_participle: "resumed",
    consequence: "It moves the waiting messages at once.",
};

const RESTART: Control = Control {
    action: LinkAction::Restart,
    label: "Restart",
    past_participle: "restarted",
    consequence: "It closes its connections, and opens them again.",
};

pub(super) async fn create_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_that(visit.client.links().await?.may_change, PERMISSION)?;

    let mut dialog = Dialog::new(visit, Tab::Links, "Save")
        .asking("Add a shovel", "It moves messages with your permissions, until you pause or delete it.")
        .field(Field::new(visit, "name", "Name", "").hint("It replaces a shovel with the same name."));
    for (key, label, hint) in TEXT_FIELDS {
        dialog = dialog.field(field_without_secret(visit, key, label).hint(hint));
    }

    let others = field_without_secret(visit, "others", "Further keys")
        .input(Input::Lines)
        .hint("One key on each line, such as src-prefetch-count=100.");
    let command =
        visit.command("link create", "NAME").option("src-queue", "QUEUE").option("dest-queue", "QUEUE");
    Ok(dialog.field(others).command(command))
}

pub(super) async fn create(visit: &Visit) -> Result<Done, Failure> {
    let texts = TEXT_FIELDS.into_iter().filter_map(|(key, ..)| Some((key, visit.params.given(key)?.trim())));
    let others = visit.params.get("others").lines();
    let definition = shovel_definition(&visit.vhost, texts, others).map_err(Failure::invalid)?;

    let key = v1::LinkKey::shovel(visit.name());
    visit.client.put_link(&key, &definition, None).await?;

    Ok(Done::new(page_of(visit, &key), format!("The shovel {} is saved.", shorten(visit.name()))))
}

pub(super) async fn pause_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    PAUSE.dialog(visit).await
}

pub(super) async fn pause(visit: &Visit) -> Result<Done, Failure> {
    PAUSE.run(visit).await
}

pub(super) async fn resume_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    RESUME.dialog(visit).await
}

pub(super) async fn resume(visit: &Visit) -> Result<Done, Failure> {
    RESUME.run(visit).await
}

pub(super) async fn restart_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    RESTART.dialog(visit).await
}

pub(super) async fn restart(visit: &Visit) -> Result<Done, Failure> {
    RESTART.run(visit).await
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let link = link_to_change(visit).await?;
    let question = format!("Delete the {}?", link_title_of(&link));
    let dialog = Dialog::new(visit, Tab::Links, "Delete")
        .command(visit.command("link delete", visit.name()).flag("yes", link.owns_queue));

    if !link.owns_queue {
        return Ok(dialog.asking(question, "The messages that it has not moved stay in its source."));
    }

    let count = visit.client.messages_of_link(&link).await;
    let messages = count.map_or("the messages".to_owned(), |count| count.counted_exactly("message"));
    let consequence = format!("This also deletes its own queue, with {messages} that it has not moved.");
    Ok(dialog.asking(question, consequence).dangerous(visit, "name of the link", "Delete it and its queue"))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    if link_to_change(visit).await?.owns_queue {
        require_typed_name(visit)?;
    }
    visit.client.delete_link(&link_key_of(visit)).await?;

    Ok(Done::new(Tab::Links.url(visit), format!("The link {} is deleted.", shorten(visit.name()))))
}

/// The URL of the page of a link.
pub(super) fn page_of(visit: &Visit, key: &v1::LinkKey) -> Url {
    visit.link_to("/link", &key.name).with("component", &key.component)
}

impl Control {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Failure> {
        let question = format!("{} the {}?", self.label, link_title_of(&link_to_change(visit).await?));

        Ok(Dialog::new(visit, Tab::Links, self.label)
            .asking(question, self.consequence)
            .command(visit.command(&self.subcommand(), visit.name())))
    }

    async fn run(&self, visit: &Visit) -> Result<Done, Failure> {
        let key = link_key_of(visit);
        visit.client.control_link(&key, self.action).await?;

        let text = format!("The link {} is {}.", shorten(visit.name()), self.past_participle);
        Ok(Done::new(page_of(visit, &key), text)
            .with_command(&visit.command(&self.subcommand(), visit.name())))
    }

    fn subcommand(&self) -> String {
        format!("link {}", self.label.to_lowercase())
    }
}

async fn link_to_change(visit: &Visit) -> Result<v1::Link, Failure> {
    let details = visit.client.describe_link(&link_key_of(visit)).await?;
    visit.require_that(details.may_change, PERMISSION)?;

    Ok(details.link.unwrap_or_default())
}

/// A form that is shown again drops an input with the credentials or the query of a URI, so that no page contains a password.
fn field_without_secret(visit: &Visit, name: &str, label: &'static str) -> Field {
    let value = visit.params.get(name);
    let may_be_secret = value.contains("://") && value.contains(['@', '?']);

    // An empty field would be valid, and mean this virtual host.
    Field::with_value(name, label, if may_be_secret { "(type this again)" } else { value })
}
