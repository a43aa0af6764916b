//! `quorate queue create`: declares a queue as an AMQP client does, or creates it with Quorate's own settings.

use super::KINDS;
use super::binding::bindings_document;
use super::settings::Settings;
use crate::commands::choices::one_of;
use crate::commands::declaration::{QueueDeclarationArgs, mixed_with_settings};
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_amqp::topology::is_declared;
use quorate_client::syntax::{Command, format_binding, format_queue_type, parse_start};
use quorate_client::{Client, QueueSettings, Reason, Start, v1};
use quorate_node::{exchange_kind, typed_binding};
use serde_json::json;

/// The output names at most this many bindings, so that it stays one readable line.
const LISTED_BINDINGS_MAX: usize = 5;

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the queue.
    queue: String,
    /// Topic to bind the queue to.
    topic: Option<String>,
    /// Filter for routing keys [default: '#', or the empty key of an exchange without patterns].
    filter: Option<String>,
    #[command(flatten)]
    settings: Settings,
    /// Deliver higher priorities first, up to this one (at most 255).
    ///
    /// Priorities above N count as N. With 0, priorities are ignored.
    #[arg(long, value_name = "N", default_value_t = 0)]
    priority_max: u8,
    /// How messages are divided among consumers.
    #[arg(long, default_value = "shared", value_parser = one_of(KINDS))]
    kind: v1::QueueKind,
    /// First message to receive: latest, earliest, offset:N or time:T.
    ///
    /// `earliest` is the oldest retained message. T is in RFC 3339, or milliseconds since 1970.
    #[arg(long, value_name = "WHERE", default_value = "latest", value_parser = parse_start)]
    start: Start,
    #[command(flatten)]
    declaration: QueueDeclarationArgs,
}

pub(super) async fn run(client: &Client, args: CreateArgs, output: Output) -> Result<(), Failure> {
    let CreateArgs { queue: name, topic, filter, settings, priority_max, kind, start, declaration } = args;
    let has_settings = settings != Settings::default() || priority_max > 0 || kind != v1::QueueKind::Shared;
    if has_settings && declaration.is_given() {
        return Err(mixed_with_settings());
    }

    let exchange = match &topic {
        Some(topic) => exchange_kind(topic, client.find_topic(topic).await?.as_ref()),
        None => None,
    };
    let binding = topic.as_ref().map(|topic| typed_binding(exchange, topic, &name, filter.as_deref(), ""));
    let binding = binding.transpose().map_err(Failure::Refused)?;

    if declaration.is_given() {
        declaration.declare(client, &name).await?;
        if let Some(stream) = client.find_stream(&name).await {
            return finish_stream(client, &name, &stream.name, binding, output).await;
        }
    } else if has_settings || !find_or_declare(client, &name, topic.is_none() || exchange.is_some()).await? {
        let config = v1::QueueConfig {
            priority_max: priority_max.into(),
            kind: kind.into(),
            ..QueueSettings::from(settings).into()
        };
        match &binding {
            Some(binding) => client.create_bound_queue(config, binding.clone(), start).await?,
            None => client.create_queue(&name, config, &[]).await?,
        }
        return report(client, &name, binding, output).await;
    }

    if let Some(binding) = &binding {
        client.add_binding(binding.clone(), start).await?;
    }
    report(client, &name, binding, output).await
}

/// Whether the queue now exists as an AMQP queue. A missing queue is declared if `may_declare` is set.
async fn find_or_declare(client: &Client, name: &str, may_declare: bool) -> Result<bool, Failure> {
    match client.describe_queue(name).await {
        Ok(details) => {
            let config = details.queue.and_then(|queue| queue.config).unwrap_or_default();
            Ok(is_declared(&config.annotations.into_iter().collect()))
        }
        // AMQP needs a virtual host with one shard.
        Err(error)
            if error.refusal().reason == Reason::QueueNotFound
                && may_declare
                && !client.shards().await?.is_sharded() =>
        {
            QueueDeclarationArgs::default().declare(client, name).await?;
            Ok(true)
        }
        // The creation itself reports any other error.
        Err(_) => Ok(false),
    }
}

async fn finish_stream(
    client: &Client,
    name: &str,
    topic: &str,
    binding: Option<v1::Binding>,
    output: Output,
) -> Result<(), Failure> {
    if let Some(binding) = binding {
        client.add_topic_binding(binding.into_topic_binding(topic)).await?;
    }

    output.result(format!("stream {name} is ready"), &json!({ "queue": name, "type": "stream" }))
}

async fn report(
    client: &Client,
    name: &str,
    added: Option<v1::Binding>,
    output: Output,
) -> Result<(), Failure> {
    // The queue may have existed before, with other bindings.
    let details = client.describe_queue(name).await?;
    let bindings = details.bindings;
    let document = json!({
        "queue": name,
        "type": details.queue.as_ref().map(format_queue_type),
        "topic": added.as_ref().map(|added| &added.topic),
        "filter": added.as_ref().map(|added| &added.filter),
        "bindings": bindings_document(&bindings),
    });
    output.result(ready_text(name, &bindings), &document)?;

    if let Some(v1::Binding { topic, filter, .. }) = added
        && bindings.iter().filter(|binding| binding.topic == topic && binding.headers.is_none()).count() > 1
    {
        let replace =
            Command::new("queue configure").argument(name).option("topic", topic).option("filter", filter);
        output.note(format!("its earlier filters still apply; to replace them, run `{replace}`"));
    }
    Ok(())
}

/// Says which messages a queue receives.
fn ready_text(name: &str, bindings: &[v1::Binding]) -> String {
    if bindings.is_empty() {
        let bind = Command::new("queue bind").argument(name).argument("TOPIC");
        return format!("queue {name} is ready; to receive the messages of a topic, run `{bind}`");
    }

    let listed = bindings.iter().take(LISTED_BINDINGS_MAX);
    let mut sources: Vec<String> =
        listed.map(|binding| format!("{} from {}", format_binding(binding), binding.topic)).collect();
    if bindings.len() > LISTED_BINDINGS_MAX {
        sources.push(format!("and {} more", bindings.len() - LISTED_BINDINGS_MAX));
    }

    format!("queue {name} is ready and receives {}", sources.join(", "))
}
