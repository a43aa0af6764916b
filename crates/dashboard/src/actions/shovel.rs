//! Creates a shovel or a webhook. One that replaces another link, or whose source does not exist, needs a confirmation.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, Input};
use super::links::{PERMISSION, page_of, preview_of};
use super::preview::Preview;
use crate::pages::{Tab, link_title_of};
use crate::view::shorten;
use crate::visit::{Failure, Visit};
use quorate_client::syntax::shovel_definition;
use quorate_client::{Reason, v1};
use serde_json::Value as Json;

/// The key, label and hint of each field whose value is a text of the definition.
const TEXT_FIELDS: [(&str, &str, &str); 8] = [
    ("src-uri", "Source URI", "Such as amqps://user:password@example.com/shop. Empty: this virtual host."),
    ("src-queue", "Source queue", ""),
    ("src-exchange", "Or source exchange", "The shovel binds a queue of its own to it."),
    ("src-exchange-key", "Binding key", "Only for a source exchange."),
    (
        "dest-uri",
        "Destination URI",
        "Empty: this virtual host. An http or https URL makes a webhook, which posts each message to that URL.",
    ),
    ("dest-queue", "Destination queue", ""),
    ("dest-exchange", "Or destination exchange", "Without both, each message keeps its exchange."),
    ("dest-exchange-key", "Routing key", "Empty: each message keeps its routing key."),
];

/// The key of a definition that makes a webhook sign its requests.
const SIGNATURE_SECRET: &str = "dest-signature-secret";

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_that(visit.client.links().await?.may_change, PERMISSION)?;

    let mut dialog = Dialog::new(visit, Tab::Links, "Add a shovel")
        .button("Save")
        .asking(
            "Add a shovel or a webhook",
            "It moves messages with your permissions, until you pause or delete it.",
        )
        .field(Field::new(visit, "name", "Name", ""));
    for (key, label, hint) in TEXT_FIELDS {
        dialog = dialog.field(field_without_secret(visit, key, label).hint(hint));
    }

    let others = field_without_secret(visit, "others", "Further keys").input(Input::Lines).hint(format!(
        "One key on each line, such as src-prefetch-count=100. A webhook signs its requests only with {SIGNATURE_SECRET}."
    ));
    let command =
        visit.command("link create", "NAME").option("src-queue", "QUEUE").option("dest-queue", "QUEUE");
    let form = dialog.field(others).command(command);

    if visit.is_submitted { with_warnings(form, visit).await } else { Ok(form) }
}

pub(super) async fn create(visit: &Visit) -> Result<Done, Failure> {
    let definition = definition(visit)?;
    let key = key(visit);

    // A link that this one replaces may be paused.
    visit.client.put_link(&key, &definition, Some(false)).await?;

    let name = shorten(&key.name);
    let fields: Json = serde_json::from_str(&definition).unwrap_or_default();
    let text = match (is_webhook(visit), fields[SIGNATURE_SECRET].is_null()) {
        (false, _) => format!("The shovel {name} is saved."),
        (true, false) => format!("The webhook {name} is saved."),
        (true, true) => format!(
            "The webhook {name} is saved. Its requests are unsigned, because it has no {SIGNATURE_SECRET}."
        ),
    };
    Ok(Done::new(page_of(visit, &key), text))
}

/// The fields stay in the form, because no page may contain their secrets. So the preview covers only what the warnings are about.
async fn with_warnings(mut dialog: Dialog, visit: &Visit) -> Result<Dialog, Failure> {
    let mut preview = Preview::default();

    if let Some(link) = replaced_link(visit).await? {
        let title = link_title_of(&link);
        let consequence = format!(
            "The {title} has this name, and moves messages from {} to {}. The new link replaces it, and runs at once.",
            link.source, link.destination
        );
        dialog = dialog.warning(format!("Replace the {title}?"), consequence).button("Replace it");
        preview = preview_of(&link).and(&link.key);
    }
    if let Some(queue) = missing_source(visit).await {
        dialog = dialog.warning(
            format!("Continue, although the queue {} does not exist?", shorten(queue)),
            format!(
                "The shovel would create an empty queue {}. Correct its name if it is misspelt.",
                shorten(queue)
            ),
        );
        preview = preview.and(&queue);
    }

    Ok(dialog.about(preview))
}

async fn replaced_link(visit: &Visit) -> Result<Option<v1::Link>, Failure> {
    match visit.client.describe_link(&key(visit)).await {
        Ok(details) => Ok(details.link.filter(|link| link.state() != v1::LinkState::Finished)),
        Err(error) if matches!(error.refusal().reason, Reason::LinkNotFound | Reason::InvalidArgument) => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// The source of a valid shovel, if that is a queue of this virtual host which does not exist.
async fn missing_source(visit: &Visit) -> Option<&str> {
    let queue = visit.params.given("src-queue").filter(|_| visit.params.given("src-uri").is_none())?.trim();
    let error = visit.client.describe_queue(queue).await.err()?;
    visit.client.check_link(&key(visit), &definition(visit).ok()?).await.ok()?;

    // The node refuses a webhook without its queue.
    (!is_webhook(visit) && error.refusal().reason == Reason::QueueNotFound).then_some(queue)
}

fn is_webhook(visit: &Visit) -> bool {
    visit.params.get("dest-uri").trim().starts_with("http")
}

fn key(visit: &Visit) -> v1::LinkKey {
    v1::LinkKey::shovel(visit.name().trim())
}

fn definition(visit: &Visit) -> Result<String, Failure> {
    let texts = TEXT_FIELDS.into_iter().filter_map(|(key, ..)| Some((key, visit.params.given(key)?.trim())));

    shovel_definition(&visit.vhost, texts, visit.params.get("others").lines()).map_err(Failure::invalid)
}

/// A form that is shown again drops an input with a signing key, or with the credentials or the query of a URI, so that no page contains
/// a secret.
fn field_without_secret(visit: &Visit, name: &str, label: &'static str) -> Field {
    let value = visit.params.get(name);
    let may_be_secret =
        (value.contains("://") && value.contains(['@', '?'])) || value.contains(SIGNATURE_SECRET);

    // An empty field would be valid, and mean this virtual host.
    Field::with_value(name, label, if may_be_secret { "(type this again)" } else { value })
}
