//! Creates topics, queues and bindings.

use super::Done;
use super::dialog::{Dialog, Field, Input};
use crate::pages::Tab;
use crate::view::shorten;
use crate::visit::{Failure, Visit};
use quorate_amqp::topology::ExchangeKind;
use quorate_broker::{exchange_kind, typed_binding};
use quorate_client::syntax::{parse_arguments, parse_duration, parse_start};
use quorate_client::{Start, TopicSettings, v1};
use quorate_types::Permission::Configure;

const FILTER_HINT: &str = "Words are separated by dots. * matches one word, and # any number of words.";

/// Fails unless the viewer may configure at least one name in the virtual host. The actual name is not known yet.
pub(super) fn require_some_name(visit: &Visit) -> Result<(), Failure> {
    visit.require_that(visit.viewer.may_some(Configure, &visit.vhost), "configure")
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
    let source = visit.client.describe_topic(topic).await?.topic;
    let binding = typed_binding(exchange_kind(topic, source.as_ref()), topic, name, Some(filter), "")
        .map_err(Failure::Refused)?;
    visit.client.create_bound_queue(config, binding, parse_start(start).map_err(Failure::invalid)?).await?;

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
    let kind = exchange_kind(visit.name(), visit.client.find_topic(visit.name()).await?.as_ref());

    let key = |label, default| Field::new(visit, "filter", label, default);
    let condition = match kind.unwrap_or(ExchangeKind::Topic) {
        ExchangeKind::Topic => Some(key("Routing key", "#").hint(FILTER_HINT)),
        ExchangeKind::Direct => {
            Some(key("Routing key", "").hint("A message must have exactly this key. There are no wildcards."))
        }
        ExchangeKind::ConsistentHash => {
            Some(key("Weight", "1").hint("A binding with twice the weight receives twice as many keys."))
        }
        ExchangeKind::Headers => {
            let hint = "One NAME=VALUE per line. With x-match=any, one matching header is enough.";
            Some(Field::new(visit, "arguments", "Headers", "").input(Input::Lines).hint(hint))
        }
        ExchangeKind::Fanout | ExchangeKind::ModulusHash => None,
    };

    let mut dialog = Dialog::of_topic(visit, "Bind")
        .asking(
            format!("Who should receive the messages of {}?", shorten(visit.name())),
            "The binding applies to the messages that are published from now on.",
        )
        .field(Field::new(visit, "kind", "Send them to a", "queue").choice(&["queue", "topic"]))
        .field(Field::new(visit, "target", "Its name", "").hint("It must already exist."))
        .command(visit.command("queue bind", "QUEUE").argument(visit.name()).argument("KEY"))
        .command(visit.command("topic bind", visit.name()).argument("TOPIC").argument("KEY"));
    dialog.fields.extend(condition);
    Ok(dialog)
}

pub(super) async fn bind(visit: &Visit) -> Result<Done, Failure> {
    let topic = visit.name();
    let target = visit.params.get("target").trim();
    let key = visit.params.find("filter").map(str::trim);
    let arguments = visit.params.given("arguments").map(|lines| parse_arguments(lines.lines()));
    let arguments = arguments.transpose().map_err(Failure::invalid)?;

    let kind = exchange_kind(topic, visit.client.find_topic(topic).await?.as_ref());
    let binding = typed_binding(kind, topic, target, key, arguments.as_deref().unwrap_or_default())
        .map_err(Failure::Refused)?;
    let filter = binding.filter.clone();

    let command = if visit.params.get("kind") == "topic" {
        visit.client.add_topic_binding(binding.into_topic_binding(target)).await?;
        visit.command("topic bind", topic).argument(target)
    } else {
        match visit.client.find_stream(target).await {
            Some(stream) => visit.client.add_topic_binding(binding.into_topic_binding(&stream.name)).await?,
            None => visit.client.add_binding(binding, Start::Latest).await?,
        }
        visit.command("queue bind", target).argument(topic)
    };

    let text = format!("{} now receives the matching messages of {}.", shorten(target), shorten(topic));
    let command = command.argument(filter).options("arguments", arguments);
    Ok(Done::new(visit.link_to("/topic", topic), text).with_command(&command))
}
