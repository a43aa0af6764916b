//! Pauses, resumes, restarts and deletes links.

use super::Done;
use super::dialog::Dialog;
use super::preview::Preview;
use crate::pages::{Tab, link_key_of, link_title_of};
use crate::view::{Count, Url, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::v1::{self, LinkAction};

pub(super) const PERMISSION: &str = "administer, or the tag policymaker";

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
    let dialog = Dialog::new(visit, Tab::Links, "Delete a link")
        .button("Delete")
        .confirming(preview_of(&link))
        .command(visit.command("link delete", visit.name()).flag("yes", link.owns_queue));

    if !link.owns_queue {
        return Ok(dialog.asking(question, "The messages that it has not moved stay in its source."));
    }

    let count = visit.client.messages_of_link(&link).await;
    let messages = count.map_or("the messages".to_owned(), |count| count.counted_exactly("message"));
    let consequence = format!("This also deletes its own queue, with {messages} that it has not moved.");
    Ok(dialog
        .confirming(preview_of(&link).counting(count.as_slice()))
        .asking(question, consequence)
        .dangerous(visit, "name of the link", "Delete it and its queue"))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    visit.client.delete_link(&link_key_of(visit)).await?;

    Ok(Done::new(Tab::Links.url(visit), format!("The link {} is deleted.", shorten(visit.name()))))
}

/// Another definition or owner makes this preview outdated. The state of the link does not.
pub(super) fn preview_of(link: &v1::Link) -> Preview {
    Preview::of(&(&link.definition, &link.owner))
}

/// The URL of the page of a link.
pub(super) fn page_of(visit: &Visit, key: &v1::LinkKey) -> Url {
    visit.link_to("/link", &key.name).with("component", &key.component)
}

impl Control {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Failure> {
        let question = format!("{} the {}?", self.label, link_title_of(&link_to_change(visit).await?));

        Ok(Dialog::new(visit, Tab::Links, &format!("{} a link", self.label))
            .button(self.label)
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
