//! Creates, changes and deletes users and their permissions. The request parameter `name` is the user.

use super::dialog::{Dialog, Field};
use super::{Done, require_typed_name};
use crate::pages::{Tab, find_user};
use crate::view::{Command, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::v1;

/// The fields of the three patterns: the name, the label and the hint.
const PATTERNS: [(&str, &str, &str); 3] = [
    ("configure", "Configure", "The queues and exchanges that the user may declare and delete."),
    ("write", "Write", "The exchanges that the user may publish to, and the queues that it may bind."),
    ("read", "Read", "The queues that the user may consume, and the exchanges that it may bind them to."),
];

pub(super) async fn add_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_administrator()?;

    let dialog = Dialog::new(visit, Tab::Access, "Add")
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
    let tags = words(visit, "tags");
    let roles = words(visit, "roles");
    visit.client.create_user_with_tags(name, password(visit), &roles, &tags).await?;

    let command = Command::new("user add")
        .argument(name)
        .options("tag", &tags)
        .options("role", &roles)
        .flag("no-password", password(visit).is_none());
    Ok(Done::new(visit.link_to("/user", name), format!("The user {} is ready.", shorten(name)))
        .with_command(&command))
}

pub(super) async fn edit_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;

    let mut dialog = Dialog::of_user(visit, "Save")
        .asking(
            format!("Change the user {}", shorten(&user.name)),
            "New tags and roles also apply to open connections.",
        )
        .field(Field::password(
            "If it is empty, the password is kept. A new one closes connections only with the command's option --close-connections.",
        ))
        .command(Command::new("user tags").argument(&user.name).argument("TAG"))
        .command(Command::new("user roles").argument(&user.name).argument("ROLE"))
        .command(Command::new("user password").argument(&user.name));
    if !visit.is_submitted {
        dialog.target =
            dialog.target.with("shown-tags", user.tags.join(",")).with("shown-roles", user.roles.join(","));
    }
    with_warning(with_tags_and_roles(dialog, visit, &user), visit).await
}

pub(super) async fn edit(visit: &Visit) -> Result<Done, Failure> {
    let user = find_user(visit).await?;
    let request = v1::UpdateUserRequest {
        user: visit.name().to_owned(),
        password: password(visit).map(str::to_owned),
        tags: Some(v1::Tags { names: edited(visit, "tags", user.tags) }),
        roles: Some(v1::Roles { names: edited(visit, "roles", user.roles) }),
        // The dialog has shown a warning.
        allow_no_administrator: true,
        ..Default::default()
    };
    visit.client.update_user(request).await?;

    Ok(done(visit, format!("The user {} is changed.", shorten(visit.name()))))
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;

    let dialog = Dialog::of_user(visit, "Delete")
        .asking(
            format!("Delete the user {}?", shorten(&user.name)),
            "Its connections are closed. Their unacked messages return to their queues.",
        )
        .fact(
            "Deleted",
            "the user, its password and its permissions, and the exclusive queues of its connections",
        )
        .dangerous(visit, "name of the user", "Delete the user")
        .command(Command::new("user delete").argument(&user.name));
    with_warning(dialog, visit).await
}

async fn with_warning(dialog: Dialog, visit: &Visit) -> Result<Dialog, Failure> {
    if !visit.client.is_last_administrator(visit.name()).await? {
        return Ok(dialog);
    }

    Ok(dialog.fact(
        "Warning",
        "This is the last administrator. Without one, no user can manage users, roles or nodes.",
    ))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;

    // The dialog has shown a warning.
    let request = v1::DeleteUserRequest { user: visit.name().to_owned(), allow_no_administrator: true };
    visit.client.delete_user_from(request).await?;

    Ok(Done::new(visit.link("/access"), format!("The user {} is deleted.", shorten(visit.name()))))
}

pub(super) async fn permit_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let host = visit.params.given("host").unwrap_or(&visit.vhost);

    let current = user.permissions.iter().find(|permissions| permissions.vhost == host);
    let patterns =
        current.map_or([".*"; 3], |old| [old.configure.as_str(), old.write.as_str(), old.read.as_str()]);
    let hosts = visit.sample.vhosts.keys().map(String::as_str);

    let mut dialog = Dialog::of_user(visit, "Save")
        .asking(
            format!("What may {} do in a virtual host?", shorten(&user.name)),
            "Each pattern is a regular expression. .* matches all names, and an empty pattern matches none.",
        )
        .field(Field::with_value("host", "Virtual host", host).choice(&hosts.collect::<Vec<_>>()))
        .command(permit_command(&user.name, host, patterns));
    for ((name, label, hint), pattern) in PATTERNS.into_iter().zip(patterns) {
        dialog = dialog.field(Field::new(visit, name, label, pattern).hint(hint));
    }
    Ok(dialog)
}

pub(super) async fn permit(visit: &Visit) -> Result<Done, Failure> {
    let host = host_of(visit)?;
    let patterns = PATTERNS.map(|(name, ..)| visit.params.get(name));

    let [configure, write, read] = patterns.map(str::to_owned);
    let permissions = v1::Permissions { vhost: host.to_owned(), configure, write, read };
    visit.client.set_permissions(visit.name(), permissions).await?;

    let text = format!("The permissions of {} in {} are set.", shorten(visit.name()), shorten(host));
    Ok(done(visit, text).with_command(&permit_command(visit.name(), host, patterns)))
}

pub(super) async fn revoke_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let host = host_of(visit)?;

    Ok(Dialog::of_user(visit, "Remove")
        .asking(
            format!("Remove the permissions of {} in {}?", shorten(&user.name), shorten(host)),
            "Unless a role permits them, the user's connections to this virtual host are closed.",
        )
        .command(Command::new("permission delete").argument(&user.name).option("vhost", host)))
}

pub(super) async fn revoke(visit: &Visit) -> Result<Done, Failure> {
    let host = host_of(visit)?;
    visit.client.revoke_grants(visit.name(), &[host.to_owned()]).await?;

    Ok(done(visit, format!("The permissions of {} in {} are removed.", shorten(visit.name()), shorten(host))))
}

pub(super) async fn restrict_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let host = visit.params.given("host").unwrap_or(&visit.vhost);
    let exchange = visit.params.given("exchange").unwrap_or("amq.topic");

    let current = user.topic_permissions.iter().find(|old| old.vhost == host && old.topic == exchange);
    let [write, read] = current.map_or([".*"; 2], |old| [old.write.as_str(), old.read.as_str()]);
    let hosts = visit.sample.vhosts.keys().map(String::as_str);

    Ok(Dialog::of_user(visit, "Save")
        .asking(
            format!("Which routing keys may {} use in an exchange?", shorten(&user.name)),
            "Each pattern is a regular expression, and can contain {username}, {vhost} and {client_id}. \
             The levels of an MQTT topic are separated by dots here.",
        )
        .field(Field::with_value("host", "Virtual host", host).choice(&hosts.collect::<Vec<_>>()))
        .field(Field::with_value("exchange", "Exchange", exchange))
        .field(
            Field::new(visit, "write", "Write", write)
                .hint("The routing keys that the user may publish with."),
        )
        .field(
            Field::new(visit, "read", "Read", read)
                .hint("The keys that the user may bind or subscribe with."),
        )
        .command(restrict_command(&user.name, host, [exchange, write, read])))
}

pub(super) async fn restrict(visit: &Visit) -> Result<Done, Failure> {
    let host = host_of(visit)?;
    let values = ["exchange", "write", "read"].map(|name| visit.params.get(name));

    let [topic, write, read] = values.map(str::to_owned);
    let text = format!("The topic permission of {} for {} is set.", shorten(visit.name()), shorten(&topic));
    let permission = v1::TopicPermission { vhost: host.to_owned(), topic, write, read };
    visit.client.set_topic_permission(visit.name(), permission).await?;

    Ok(done(visit, text).with_command(&restrict_command(visit.name(), host, values)))
}

pub(super) async fn unrestrict_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let exchange = exchange_of(visit)?;

    Ok(Dialog::of_user(visit, "Remove")
        .asking(
            format!("Remove the topic permission of {} for {}?", shorten(&user.name), shorten(exchange)),
            "Unless a role restricts them, the user may then use all routing keys of this exchange.",
        )
        .command(
            Command::new("permission delete-topic")
                .argument(&user.name)
                .argument(exchange)
                .option("vhost", host_of(visit)?),
        ))
}

pub(super) async fn unrestrict(visit: &Visit) -> Result<Done, Failure> {
    let exchange = exchange_of(visit)?;
    visit.client.remove_topic_permission(visit.name(), host_of(visit)?, exchange).await?;

    Ok(done(
        visit,
        format!("The topic permission of {} for {} is removed.", shorten(visit.name()), shorten(exchange)),
    ))
}

fn exchange_of(visit: &Visit) -> Result<&str, Failure> {
    visit.params.given("exchange").ok_or_else(|| Failure::invalid("the exchange is missing"))
}

fn restrict_command(user: &str, host: &str, values: [&str; 3]) -> Command {
    let command = Command::new("permission set-topic").argument(user).option("vhost", host);

    values.into_iter().fold(command, Command::argument)
}

fn with_tags_and_roles(dialog: Dialog, visit: &Visit, user: &v1::User) -> Dialog {
    let tags = Field::new(visit, "tags", "Tags", &user.tags.join(", "))
        .hint("Any of administrator, monitoring, policymaker, management and impersonator, with commas between them.");
    let roles = Field::new(visit, "roles", "Roles", &user.roles.join(", "))
        .hint("Optional. A role is a set of permissions that several users share.");

    dialog.field(tags).field(roles)
}

/// Applies only the viewer's changes of a list. Another administrator may have changed it since the form was shown.
fn edited(visit: &Visit, field: &str, mut current: Vec<String>) -> Vec<String> {
    let shown = words(visit, &format!("shown-{field}"));
    let mut typed = words(visit, field);

    current.retain(|word| typed.contains(word) || !shown.contains(word));
    typed.retain(|word| !shown.contains(word) && !current.contains(word));
    [current, typed].concat()
}

fn words(visit: &Visit, field: &str) -> Vec<String> {
    let words = visit.params.get(field).split(',').map(str::trim);

    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn password(visit: &Visit) -> Option<&str> {
    visit.params.find("password").filter(|password| !password.is_empty())
}

fn host_of(visit: &Visit) -> Result<&str, Failure> {
    visit.params.given("host").ok_or_else(|| Failure::invalid("the virtual host is missing"))
}

fn permit_command(user: &str, host: &str, patterns: [&str; 3]) -> Command {
    let command = Command::new("permission set").argument(user).option("vhost", host);

    patterns.into_iter().fold(command, Command::argument)
}

fn done(visit: &Visit, text: String) -> Done {
    Done::new(visit.link_to("/user", visit.name()), text)
}
