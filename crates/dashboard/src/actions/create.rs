//! Creates topics, queues and bindings.

use super::Done;
use super::dialog::{Dialog, Field};
use crate::pages::Tab;
use crate::view::shorten;
use crate::visit::{Failure, Visit};
use quorate_client::syntax::{parse_duration, parse_start};
use quorate_client::{TopicSettings, v1};
use quorate_types::Permission::Configure;

const FILTER_HINT: &str = "Words are separated by dots. * matches one word, and # any number of words.";

/// Fails unless the viewer may configure at least one name in the namespace. The actual name is not known yet.
pub(super) fn require_some_name(visit: &Visit) -> Result<(), Failure> {
    visit.require_that(visit.viewer.may_some(Configure, &visit.namespace), "configure")
}

pub(super) async fn topic_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;
    let retention = Field::new(visit, "retention-age", "Retain messages for", "");
    let mut dialog = Dialog::new(visit, Tab::Topics, "Create")
        .asking("Create a topic", "Publishers send messages to a topic, and its queues receive them.")
        .field(Field::new(visit, "name", "Name", ""))
        .field(
            retention.hint("Such as 7d. If empty, a message is kept only until its queues have settled it."),
        );
    if visit.shards() > 1 {
        let spread = Field::new(visit, "spread", "Spread by key", "no").choice(&["no", "yes"]);
        dialog = dialog.field(spread.hint("Stores the topic on all shards. This cannot be changed later."));
    }
    Ok(dialog.command(visit.command("topic create", "NAME").option("retention-age", "7d")))
}

pub(super) async fn topic(visit: &Visit) -> Result<Done, Failure> {
    let (name, age, spread_by_key) = (
        visit.name().trim(),
        visit.params.given("retention-age").map(str::trim),
        visit.params.get("spread") == "yes",
    );
    let mut settings = TopicSettings::default();
    settings.retention_age(age.map(parse_duration).transpose().map_err(Failure::invalid)?);
    visit.client.create_topic(name, v1::TopicConfig { spread_by_key, ..settings.into() }).await?;
    let command =
        visit.command("topic create", name).options("retention-age", age).flag("spread", spread_by_key);
    Ok(Done::new(visit.link_to("/topic", name), format!("The topic {} is ready.", shorten(name)))
        .with_command(&command))
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;
    let start = Field::new(visit, "start", "Start", "latest").choice(&["latest", "earliest"]);
    let kind = Field::new(visit, "kind", "Kind", "shared").choice(&[
        "shared",
        "key-shared",
        "failover",
        "exclusive",
    ]);
    Ok(Dialog::new(visit, Tab::Queues, "Create")
        .asking(
            "Create a queue",
            "It keeps the matching messages of a topic until a consumer has processed them.",
        )
        .field(Field::new(visit, "name", "Name", ""))
        .field(Field::new(visit, "topic", "Topic", ""))
        .field(Field::new(visit, "filter", "Routing key", "#").hint(FILTER_HINT))
        .field(start.hint("latest receives only new messages. earliest also receives the retained ones."))
        .field(kind.hint("How the messages are divided among consumers. This cannot be changed later."))
        .command(visit.command("queue create", "NAME").argument("TOPIC").argument("#")))
}

pub(super) async fn queue(visit: &Visit) -> Result<Done, Failure> {
    let (name, topic) = (visit.name().trim(), visit.params.get("topic").trim());
    let [filter, start, kind] = [("filter", "#"), ("start", "latest"), ("kind", "shared")]
        .map(|(name, default)| visit.params.given(name).map(str::trim).unwrap_or(default));
    let known_kind =
        v1::QueueKind::from_str_name(&format!("QUEUE_KIND_{}", kind.to_uppercase().replace('-', "_")));
    let config = v1::QueueConfig {
        kind: known_kind.ok_or_else(|| Failure::invalid("the kind is unknown"))?.into(),
        ..Default::default()
    };
    // Otherwise a mistyped topic could be created automatically.
    visit.client.describe_topic(topic).await?;
    visit
        .client
        .create_bound_queue(name, config, topic, filter, parse_start(start).map_err(Failure::invalid)?)
        .await?;
    let command = visit
        .command("queue create", name)
        .argument(topic)
        .argument(filter)
        .option("start", start)
        .option("kind", kind);
    Ok(Done::new(visit.link_to("/queue", name), format!("The queue {} is ready.", shorten(name)))
        .with_command(&command))
}

pub(super) async fn bind_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;
    Ok(Dialog::of_topic(visit, "Bind")
        .asking(
            format!("Who should receive the messages of {}?", shorten(visit.name())),
            "The binding applies to the messages that are published from now on.",
        )
        .field(Field::new(visit, "kind", "Send them to a", "queue").choice(&["queue", "topic"]))
        .field(Field::new(visit, "target", "Its name", "").hint("It must already exist."))
        .field(Field::new(visit, "filter", "Routing key", "#").hint(FILTER_HINT))
        .command(visit.command("queue bind", "QUEUE").argument(visit.name()).argument("#"))
        .command(visit.command("topic bind", visit.name()).argument("TOPIC").argument("#")))
}

pub(super) async fn bind(visit: &Visit) -> Result<Done, Failure> {
    let (topic, target, filter) = (
        visit.name(),
        visit.params.get("target").trim(),
        visit.params.given("filter").map(str::trim).unwrap_or("#"),
    );
    let command = if visit.params.get("kind") == "topic" {
        visit.client.bind_topic(topic, target, filter).await?;
        visit.command("topic bind", topic).argument(target)
    } else {
        visit.client.bind(topic, target, filter).await?;
        visit.command("queue bind", target).argument(topic)
    };
    let text = format!("{} now receives the matching messages of {}.", shorten(target), shorten(topic));
    Ok(Done::new(visit.link_to("/topic", topic), text).with_command(&command.argument(filter)))
}
