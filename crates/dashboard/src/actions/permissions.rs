//! Sets and removes the permissions and the topic permissions of a user. The request parameter `name` is the user.
//!
//! The viewer first chooses the place, and only then sees the patterns that the user has there. In a single form, the patterns of one
//! virtual host would replace the patterns of another.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, resulting};
use super::preview::Preview;
use crate::pages::{find_user, format_pattern};
use crate::view::{Command, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::v1;

/// The fields of the three patterns: the name, the label and the hint.
const PATTERNS: [(&str, &str, &str); 3] = [
    ("configure", "Configure", "The queues and exchanges that the user may declare and delete."),
    ("write", "Write", "The exchanges that the user may publish to, and the queues that it may bind."),
    ("read", "Read", "The queues that the user may consume, and the exchanges that it may bind them to."),
];

/// The same for a topic permission.
const TOPIC_PATTERNS: [(&str, &str, &str); 2] = [
    ("write", "Write", "The routing keys that the user may publish with."),
    ("read", "Read", "The keys that the user may bind or subscribe with."),
];

/// The form for a new permission proposes this pattern, as RabbitMQ's does.
const EVERYTHING: &str = ".*";

pub(super) async fn permit_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let dialog = Dialog::of_user(visit, "Set permissions");
    let Ok(host) = host_of(visit) else {
        let question = format!("Where should {} have permissions?", shorten(&user.name));
        return ask_for_host(dialog, visit, question).await;
    };

    let stored = patterns_in(&user, host);
    let mut dialog = dialog
        .editing(visit, &stored)
        .button("Save")
        .asking(
            format!("What may {} do in {}?", shorten(&user.name), shorten(host)),
            "Each pattern is a regular expression. .* matches all names, and an empty pattern matches none.",
        )
        .command(permit_command(&user.name, host, stored.unwrap_or([EVERYTHING; 3])));
    dialog.fields = fields(visit, PATTERNS, stored);
    Ok(dialog)
}

pub(super) async fn permit(visit: &Visit) -> Result<Done, Failure> {
    let host = host_of(visit)?;
    let user = find_user(visit).await?;
    let patterns = resulting_patterns(visit, PATTERNS, patterns_in(&user, host));

    let [configure, write, read] = patterns.map(str::to_owned);
    let permissions = v1::Permissions { vhost: host.to_owned(), configure, write, read };
    visit.client.set_permissions(visit.name(), permissions).await?;

    let text = format!("The permissions of {} in {} are set.", shorten(visit.name()), shorten(host));
    Ok(done(visit, text).with_command(&permit_command(visit.name(), host, patterns)))
}

pub(super) async fn revoke_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let host = host_of(visit)?;
    let stored = patterns_in(&user, host);

    Ok(with_patterns(Dialog::of_user(visit, "Remove permissions"), PATTERNS, stored)
        .button("Remove")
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
    let dialog = Dialog::of_user(visit, "Restrict routing keys");
    let (Ok(host), Ok(exchange)) = (host_of(visit), exchange_of(visit)) else {
        let question =
            format!("In which exchange should the routing keys of {} be restricted?", shorten(&user.name));
        let exchange = Field::new(visit, "exchange", "Exchange", "amq.topic");
        return Ok(ask_for_host(dialog, visit, question).await?.field(exchange));
    };

    let stored = topic_patterns_in(&user, host, exchange);
    let [write, read] = stored.unwrap_or([EVERYTHING; 2]);
    let mut dialog = dialog
        .editing(visit, &stored)
        .button("Save")
        .asking(
            format!(
                "Which routing keys may {} use in {} of {}?",
                shorten(&user.name),
                shorten(exchange),
                shorten(host)
            ),
            "Each pattern is a regular expression, and can contain {username}, {vhost} and {client_id}. \
             The levels of an MQTT topic are separated by dots here.",
        )
        .command(restrict_command(&user.name, host, [exchange, write, read]));
    dialog.fields = fields(visit, TOPIC_PATTERNS, stored);
    Ok(dialog)
}

pub(super) async fn restrict(visit: &Visit) -> Result<Done, Failure> {
    let host = host_of(visit)?;
    let exchange = exchange_of(visit)?;
    let user = find_user(visit).await?;
    let [write, read] = resulting_patterns(visit, TOPIC_PATTERNS, topic_patterns_in(&user, host, exchange));

    let permission = v1::TopicPermission {
        vhost: host.to_owned(),
        topic: exchange.to_owned(),
        write: write.to_owned(),
        read: read.to_owned(),
    };
    visit.client.set_topic_permission(visit.name(), permission).await?;

    let text = format!("The topic permission of {} for {} is set.", shorten(visit.name()), shorten(exchange));
    Ok(done(visit, text).with_command(&restrict_command(visit.name(), host, [exchange, write, read])))
}

pub(super) async fn unrestrict_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let user = find_user(visit).await?;
    let host = host_of(visit)?;
    let exchange = exchange_of(visit)?;
    let stored = topic_patterns_in(&user, host, exchange);

    Ok(with_patterns(Dialog::of_user(visit, "Remove a topic permission"), TOPIC_PATTERNS, stored)
        .button("Remove")
        .asking(
            format!("Remove the topic permission of {} for {}?", shorten(&user.name), shorten(exchange)),
            "Unless a role restricts them, the user may then use all routing keys of this exchange.",
        )
        .command(
            Command::new("permission delete-topic")
                .argument(&user.name)
                .argument(exchange)
                .option("vhost", host),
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

async fn ask_for_host(dialog: Dialog, visit: &Visit, question: String) -> Result<Dialog, Failure> {
    let vhosts = visit.client.vhosts().await?;
    let names = Vec::from_iter(vhosts.iter().map(|vhost| vhost.name.as_str()));

    Ok(dialog
        .asking(question, "The next page shows the patterns that the user has there.")
        .field(Field::new(visit, "host", "Virtual host", &visit.vhost).choice(&names))
        .first_step())
}

fn fields<const N: usize>(
    visit: &Visit,
    texts: [(&str, &'static str, &str); N],
    stored: Option<[&str; N]>,
) -> Vec<Field> {
    let field = |(index, (name, label, hint)): (usize, (&str, &'static str, &str))| {
        Field::editing(visit, name, label, stored.map(|patterns| patterns[index]), EVERYTHING).hint(hint)
    };

    texts.into_iter().enumerate().map(field).collect()
}

fn resulting_patterns<'a, const N: usize>(
    visit: &'a Visit,
    texts: [(&str, &str, &str); N],
    stored: Option<[&'a str; N]>,
) -> [&'a str; N] {
    std::array::from_fn(|index| {
        resulting(visit, texts[index].0, stored.map(|patterns| patterns[index])).unwrap_or_default()
    })
}

/// Shows the patterns that the dialog removes, and binds it to them.
fn with_patterns<const N: usize>(
    dialog: Dialog,
    texts: [(&str, &str, &str); N],
    stored: Option<[&str; N]>,
) -> Dialog {
    let shown = texts.into_iter().zip(stored.into_iter().flatten());

    shown.fold(dialog.confirming(Preview::of(&stored)), |dialog, ((_, label, _), pattern)| {
        dialog.fact(label, format_pattern(pattern))
    })
}

fn patterns_in<'a>(user: &'a v1::User, host: &str) -> Option<[&'a str; 3]> {
    let stored = user.permissions.iter().find(|permissions| permissions.vhost == host)?;

    Some([&stored.configure, &stored.write, &stored.read])
}

fn topic_patterns_in<'a>(user: &'a v1::User, host: &str, exchange: &str) -> Option<[&'a str; 2]> {
    let stored =
        user.topic_permissions.iter().find(|stored| stored.vhost == host && stored.topic == exchange)?;

    Some([&stored.write, &stored.read])
}

fn host_of(visit: &Visit) -> Result<&str, Failure> {
    visit.params.given("host").ok_or_else(|| Failure::invalid("the virtual host is missing"))
}

fn exchange_of(visit: &Visit) -> Result<&str, Failure> {
    visit.params.given("exchange").map(str::trim).ok_or_else(|| Failure::invalid("the exchange is missing"))
}

fn permit_command(user: &str, host: &str, patterns: [&str; 3]) -> Command {
    let command = Command::new("permission set").argument(user).option("vhost", host);

    patterns.into_iter().fold(command, Command::argument)
}

fn restrict_command(user: &str, host: &str, values: [&str; 3]) -> Command {
    let command = Command::new("permission set-topic").argument(user).option("vhost", host);

    values.into_iter().fold(command, Command::argument)
}

fn done(visit: &Visit, text: String) -> Done {
    Done::new(visit.link_to("/user", visit.name()), text)
}
