//! Creates, changes and deletes users. The request parameter `name` is the user.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, original, submitted};
use super::preview::Preview;
use crate::pages::{NO_DASHBOARD, Tab, find_user, link_title_of, may_sign_in};
use crate::view::{Command, join_with_and, shorten};
use crate::visit::{Failure, Visit};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_broker::KNOWN_TAGS;
use quorate_client::v1;
use quorate_types::RoleName;

/// The dialog that deletes a user names this many of its links, and reads this many virtual hosts at a time.
const LINKS_NAMED_MAX: usize = 10;
const VHOSTS_AT_ONCE: usize = 16;

pub(super) async fn add_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_administrator()?;

    let dialog = Dialog::new(visit, Tab::Access, "Add a user")
        .button("Add")
        .asking(
            "Add a user",
            "To use a virtual host, the user also needs permissions in it. You can set them next.",
        )
        .field(Field::new(visit, "name", "Name", ""))
        .field(Field::password(
            "At least 8 characters. If it is empty, the user needs a token or a certificate.",
        ))
        .command(Command::new("user add").argument("NAME").option("tag", "monitoring"));
    Ok(with_tags_and_roles(dialog, visit, &v1::User::default()))
}

pub(super) async fn add(visit: &Visit) -> Result<Done, Failure> {
    let name = visit.name().trim();
    let tags = checked_tags(visit, &[])?;
    let roles = resulting_words(visit, "roles", &[]);
    visit.client.create_user_with_tags(name, password(visit), &roles, &tags).await?;

    let command = Command::new("user add")
        .argument(name)
        .options("tag", &tags)
        .options("role", &roles)
        .flag("no-password", password(visit).is_none());
    let text = format!("The user {} is ready.{}", shorten(name), sign_in_note(&tags, &roles));
    Ok(Done::new(visit.link_to("/user", name), text).with_command(&command))
}

pub(super) async fn edit_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let connections = submitted(visit, "connections").unwrap_or("keep");

    let dialog = Dialog::of_user(visit, "Change tags or password")
        .button("Save")
        .asking(
            format!("Change the user {}", shorten(&user.name)),
            "New tags and roles also apply to open connections.",
        )
        .field(Field::password("If it is empty, the password is kept."))
        .field(
            Field::with_value("connections", "Open connections", connections)
                .choice(&["keep", "close"])
                .hint("close ends the connections that have logged in with a password. Choose it if the old one has leaked."),
        )
        .command(Command::new("user tags").argument(&user.name).argument("TAG"))
        .command(Command::new("user roles").argument(&user.name).argument("ROLE"))
        .command(Command::new("user password").argument(&user.name).flag("close-connections", true));
    with_note_on_last_administrator(with_tags_and_roles(dialog, visit, &user), visit).await
}

pub(super) async fn edit(visit: &Visit) -> Result<Done, Failure> {
    let user = find_user(visit).await?;
    let tags = checked_tags(visit, &user.tags)?;
    let roles = resulting_words(visit, "roles", &user.roles);
    let text = format!("The user {} is changed.{}", shorten(visit.name()), sign_in_note(&tags, &roles));

    let has_tag = |tags: &[String]| tags.iter().any(|tag| tag == "administrator");
    let keeps_rights = has_tag(&tags)
        || roles.iter().any(|role| role == RoleName::ADMIN)
        || (roles == user.roles && !has_tag(&user.tags));
    if !keeps_rights {
        check_is_another(visit)?;
    }

    let request = v1::UpdateUserRequest {
        user: visit.name().to_owned(),
        password: password(visit).map(str::to_owned),
        close_connections: visit.params.get("connections") == "close",
        tags: (tags != user.tags).then_some(v1::Tags { names: tags }),
        roles: (roles != user.roles).then_some(v1::Roles { names: roles }),
        ..Default::default()
    };
    visit.client.update_user(request).await?;

    Ok(Done::new(visit.link_to("/user", visit.name()), text))
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let links = links_of(visit, &user.name).await?;

    let mut dialog = Dialog::of_user(visit, "Delete")
        .asking(
            format!("Delete the user {}?", shorten(&user.name)),
            "Its connections are closed. Their unacked messages return to their queues.",
        )
        .fact(
            "Deleted",
            "the user, its password and its permissions, and the exclusive queues of its connections",
        )
        .confirming(Preview::of(&(&user, &links)))
        .dangerous(visit, "name of the user", "Delete the user")
        .command(Command::new("user delete").argument(&user.name));

    if !links.is_empty() {
        let others = links.len().checked_sub(LINKS_NAMED_MAX).filter(|count| *count > 0);
        let named =
            links.into_iter().take(LINKS_NAMED_MAX).chain(others.map(|count| format!("{count} more")));
        let text = format!(
            "{}. A link with an end in this cluster is blocked until another user saves it again, and a move ends.",
            join_with_and(named)
        );
        dialog = dialog.fact("Its links", text);
    }
    with_note_on_last_administrator(dialog, visit).await
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    check_is_another(visit)?;
    visit.client.delete_user(visit.name()).await?;

    Ok(Done::new(visit.link("/access"), format!("The user {} is deleted.", shorten(visit.name()))))
}

/// The node keeps the last administrator, but that user may have no password. A viewer who stays one is known to be able to sign in.
fn check_is_another(visit: &Visit) -> Result<(), Failure> {
    if visit.name() != visit.viewer.user {
        return Ok(());
    }

    Err(Failure::invalid(
        "nothing was changed, because you could be the last administrator who can sign in. Let another one do this",
    ))
}

async fn with_note_on_last_administrator(dialog: Dialog, visit: &Visit) -> Result<Dialog, Failure> {
    if !visit.client.is_last_administrator(visit.name()).await? {
        return Ok(dialog);
    }

    Ok(dialog.fact("Note", "This is the last administrator. It must remain one until there is another."))
}

/// The links that act as a user, such as "shovel relay in shop". A virtual host without a leader must not keep a user from being deleted.
async fn links_of(visit: &Visit, user: &str) -> Result<Vec<String>, Failure> {
    let vhosts = visit.client.vhosts().await?.into_iter().map(|vhost| vhost.name);

    let in_vhost = async |vhost: String| {
        let there = visit.in_vhost(&vhost);
        if there.require_leader().is_err() {
            return Ok(vec![format!("any in {}, which does not answer", shorten(&vhost))]);
        }

        let links = there.client.links().await?.links;
        let owned = links.iter().filter(|link| link.owner == user);
        Ok(Vec::from_iter(owned.map(|link| format!("{} in {}", link_title_of(link), shorten(&vhost)))))
    };
    stream::iter(vhosts).map(in_vhost).buffered(VHOSTS_AT_ONCE).try_concat().await
}

fn with_tags_and_roles(dialog: Dialog, visit: &Visit, user: &v1::User) -> Dialog {
    let field = |name, label, stored: &[String]| {
        Field::with_value(name, label, &resulting_words(visit, name, stored).join(", "))
            .instead_of(&stored.join(", "))
    };
    let hint = format!(
        "Any of {}, with commas between them. Without a tag or a role, the user cannot sign in to the dashboard.",
        join_with_and(KNOWN_TAGS)
    );

    dialog.field(field("tags", "Tags", &user.tags).hint(hint)).field(
        field("roles", "Roles", &user.roles)
            .hint("Optional. A role is a set of permissions that several users share."),
    )
}

/// Refuses a new tag that has no meaning, because it is probably misspelt.
fn checked_tags(visit: &Visit, stored: &[String]) -> Result<Vec<String>, Failure> {
    let tags = resulting_words(visit, "tags", stored);

    match tags.iter().find(|tag| !KNOWN_TAGS.contains(&tag.as_str()) && !stored.contains(tag)) {
        Some(tag) => Err(Failure::invalid(format!("{tag:?} is not a tag: use {}", KNOWN_TAGS.join(", ")))),
        None => Ok(tags),
    }
}

/// Applies only the viewer's changes to a list. Another administrator may have changed it since the form was shown.
fn resulting_words(visit: &Visit, field: &str, stored: &[String]) -> Vec<String> {
    let Some(typed) = submitted(visit, field).map(words) else { return stored.to_vec() };
    let shown = words(original(visit, field));

    let kept = stored.iter().filter(|word| typed.contains(word) || !shown.contains(word));
    let added = typed.iter().filter(|word| !shown.contains(word) && !stored.contains(word));
    kept.chain(added).cloned().collect()
}

fn words(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn sign_in_note(tags: &[String], roles: &[String]) -> String {
    if may_sign_in(tags, roles) { String::new() } else { format!(" {NO_DASHBOARD}") }
}

fn password(visit: &Visit) -> Option<&str> {
    visit.params.find("password").filter(|password| !password.is_empty())
}
