//! Creates topics, queues and bindings.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, Input};
use super::settings::{Edits, with_new_settings};
use crate::pages::Tab;
use crate::view::shorten;
use crate::visit::{Failure, Visit};
use quorate_broker::{exchange_kind, typed_binding};
use quorate_client::Start;
use quorate_client::syntax::{parse_arguments, parse_start};
use quorate_topology::{Declaration, ExchangeKind, Family};
use quorate_types::Permission::Configure;

const FILTER_HINT: &str = "Words are separated by dots. * matches one word, and # any number of words.";

/// Fails unless the viewer may configure at least one name in the virtual host. The actual name is not known yet.
pub(super) fn require_some_name(visit: &Visit) -> Result<(), Failure> {
    visit.require_that(visit.viewer.may_some(Configure, &visit.vhost), "configure")
}

pub(super) async fn topic_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;

    let dialog = Dialog::new(visit, Tab::Topics, "Create a topic")
        .button("Create")
        .asking(
            "Create a topic",
            "Publishers send messages to a topic, and its queues receive them. AMQP calls it an exchange.",
        )
        .field(Field::new(visit, "name", "Name", ""))
        .command(visit.command("topic create", "NAME").option("retention-age", "7d"));
    Ok(with_new_settings(visit, dialog, Family::Topic))
}

pub(super) async fn topic(visit: &Visit) -> Result<Done, Failure> {
    let name = visit.name().trim();
    let edits = Edits::of(visit, Family::Topic)?;
    let has_existed = visit.client.describe_topic(name).await.is_ok();
    visit.client.create_topic(name, edits.settings.clone()).await?;

    Ok(Done::new(visit.link_to("/topic", name), describe_result("topic", name, has_existed))
        .with_command(&edits.add_to(visit.command("topic create", name))))
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;
    let start = Field::new(visit, "start", "Start", "latest").choice(&["latest", "earliest"]);

    let dialog = Dialog::new(visit, Tab::Queues, "Create a queue")
        .button("Create")
        .asking("Create a queue", "It keeps its messages until a consumer has processed them.")
        .field(Field::new(visit, "name", "Name", ""))
        .field(
            Field::new(visit, "topic", "Topic", "")
                .hint("If empty, the queue receives only the messages that are sent to its name."),
        )
        .field(Field::new(visit, "filter", "Routing key", "#").hint(FILTER_HINT))
        .field(start.hint("latest receives only new messages. earliest also receives the retained ones."))
        .command(visit.command("queue create", "NAME").argument("TOPIC").argument("#"));
    let form = with_new_settings(visit, dialog, Family::Queue);

    // The effect reports invalid settings.
    let Ok(edits) = Edits::of(visit, Family::Queue) else { return Ok(form) };
    let destination =
        edits.check_destination(visit, &Declaration::new(&edits.settings).queue_config()).await?;
    Ok(match destination.warning() {
        Some((question, consequence)) => form
            .warning(question, consequence)
            .fact("Name", visit.name().trim())
            .with_fixed_input(edits.options),
        None => form,
    })
}

pub(super) async fn queue(visit: &Visit) -> Result<Done, Failure> {
    let name = visit.name().trim();
    let start = visit.params.given("start").unwrap_or("latest");
    let edits = Edits::of(visit, Family::Queue)?;
    let mut command = visit.command("queue create", name);
    let mut bindings = Vec::new();

    if let Some(topic) = visit.params.given("topic").map(str::trim) {
        // Otherwise a mistyped topic could be created automatically.
        let source = visit.client.describe_topic(topic).await?.topic;
        let filter = visit.params.given("filter").map(str::trim);
        let binding = typed_binding(exchange_kind(source.as_ref()), topic, name, filter, "")
            .map_err(Failure::Refused)?;
        command = command.argument(topic).argument(&binding.filter).option("start", start);
        bindings.push(binding);
    }

    let has_existed =
        visit.client.describe_queue(name).await.is_ok() || visit.client.find_stream(name).await.is_some();
    let mut text = describe_result("queue", name, has_existed);
    if has_existed && let Some(binding) = bindings.first() {
        text += &format!(" It is now bound to {}.", shorten(&binding.topic));
    }
    visit
        .client
        .create_queue_with(
            name,
            edits.settings.clone(),
            bindings,
            parse_start(start).map_err(Failure::invalid)?,
        )
        .await?;

    let next = match visit.client.find_stream(name).await {
        Some(stream) => visit.link_to("/topic", &stream.name),
        None => visit.link_to("/queue", name),
    };
    Ok(Done::new(next, text).with_command(&edits.add_to(command)))
}

fn describe_result(noun: &str, name: &str, has_existed: bool) -> String {
    let result = if has_existed { "already exists, so none was created" } else { "is ready" };

    format!("The {noun} {} {result}.", shorten(name))
}

pub(super) async fn bind_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;
    let kind = exchange_kind(visit.client.find_topic(visit.name()).await?.as_ref());

    let key = |label, default| Field::new(visit, "filter", label, default);
    let condition = match kind {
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

    let kind = exchange_kind(visit.client.find_topic(topic).await?.as_ref());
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
