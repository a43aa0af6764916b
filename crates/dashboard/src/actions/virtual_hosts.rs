//! Creates, changes and deletes virtual hosts. The request parameter `name` is the name in AMQP.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, edited};
use super::preview::Preview;
use crate::pages::Tab;
use crate::view::{Command, Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{Client, v1};

pub(super) async fn add_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_administrator()?;

    let dialog = Dialog::new(visit, Tab::VirtualHosts, "Add a virtual host")
        .button("Add")
        .asking("Add a virtual host", "It keeps its queues and exchanges apart from other virtual hosts.")
        .field(Field::new(visit, "name", "Name", ""))
        .command(Command::new("vhost add").argument("NAME"));
    Ok(with_metadata(dialog, visit, None))
}

pub(super) async fn add(visit: &Visit) -> Result<Done, Failure> {
    visit.require_administrator()?;

    // The form would overwrite the metadata of an existing virtual host.
    if id_of(visit, visit.name().trim()).await?.is_some() {
        return Err(Failure::invalid("a virtual host with this name already exists"));
    }
    store(visit, visit.name().trim(), "/virtual-hosts").await
}

pub(super) async fn edit_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_that(visit.viewer.administers(visit.name()), "administer")?;
    let current = client_of(visit, visit.name())?.get_vhost_settings().await?;

    let dialog = Dialog::new(visit, Tab::VirtualHosts, "Change a virtual host").button("Save").asking(
        format!("Change the virtual host {}", shorten(visit.name())),
        "Existing queues keep their types.",
    );
    Ok(with_metadata(dialog, visit, Some(&current)))
}

pub(super) async fn edit(visit: &Visit) -> Result<Done, Failure> {
    store(visit, visit.name(), "/policies").await
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let contents = client_of(visit, visit.name())?.preview_vhost_deletion().await?;
    let messages = contents.messages.counted_exactly("message");
    let queues = contents.queues.counted_exactly("queue");
    let exchanges = contents.exchanges.counted_exactly("exchange");
    let amounts = [contents.messages, contents.queues, contents.exchanges];

    Ok(Dialog::new(visit, Tab::VirtualHosts, "Delete a virtual host")
        .confirming(Preview::of(&id_of(visit, visit.name()).await?).counting(&amounts))
        .asking(
            format!("Delete {} and its {messages}?", shorten(visit.name())),
            "Its applications are disconnected, and cannot connect again.",
        )
        .fact(
            "Deleted",
            format!("{messages}, {queues}, {exchanges}, its policies, and all permissions for it"),
        )
        .fact("Undo", "This cannot be undone.")
        .dangerous(visit, "name of the virtual host", "Delete the virtual host")
        .command(Command::new("vhost delete").argument(visit.name()).flag("yes", true)))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    client_of(visit, visit.name())?.delete_vhost_with_contents().await?;

    let next = visit.url.root().url("/virtual-hosts");
    Ok(Done::new(next, format!("The virtual host {} is deleted.", shorten(visit.name()))))
}

fn with_metadata(dialog: Dialog, visit: &Visit, current: Option<&v1::GetVhostSettingsResponse>) -> Dialog {
    let description = current.map(|current| current.description.as_str());
    let queue_type = current.map(|current| current.default_queue_type.as_str());

    dialog.field(Field::editing(visit, "description", "Description", description, "")).field(
        Field::editing(visit, "default-queue-type", "Default queue type", queue_type, "classic")
            .choice(&["classic", "quorum"])
            .hint("For the durable queues that are declared without a type."),
    )
}

/// Stores the edited metadata, and continues with the page at `path`.
async fn store(visit: &Visit, name: &str, path: &str) -> Result<Done, Failure> {
    let description = edited(visit, "description").map(str::trim);
    let queue_type = edited(visit, "default-queue-type");
    client_of(visit, name)?.put_vhost(description, queue_type).await?;

    let command = Command::new("vhost add")
        .argument(name)
        .options("description", description)
        .options("default-queue-type", queue_type);
    let next = visit.link(path).with("vhost", name);
    Ok(Done::new(next, format!("The virtual host {} is ready.", shorten(name))).with_command(&command))
}

/// `None` if the virtual host does not exist. A later one with the same name has another ID.
async fn id_of(visit: &Visit, name: &str) -> Result<Option<u64>, Failure> {
    Ok(visit.client.vhosts().await?.into_iter().find(|vhost| vhost.name == name).map(|vhost| vhost.id))
}

/// Refuses an empty name, which the node would take for the default virtual host.
fn client_of(visit: &Visit, name: &str) -> Result<Client, Failure> {
    if name.is_empty() {
        return Err(Failure::invalid("the name of the virtual host is missing"));
    }

    Ok(visit.client.vhost(name))
}
