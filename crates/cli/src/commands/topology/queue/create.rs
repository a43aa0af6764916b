//! `quorate queue create`: creates a queue or a stream, together with its first binding.

use crate::commands::topology::setting_args::{NewQueueArgs, SettingArgs};
use crate::commands::topology::setting_output::note_ineffective;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax::{Command, format_binding, parse_start};
use quorate_client::{Client, Start, v1};
use quorate_node::{exchange_kind, typed_binding};
use quorate_topology::{Declaration, Family};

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
    /// First message to receive: latest, earliest, offset:N or time:T.
    ///
    /// `earliest` is the oldest retained message. T is in RFC 3339, or milliseconds since 1970.
    #[arg(long, value_name = "WHERE", default_value = "latest", value_parser = parse_start)]
    start: Start,
    #[command(flatten)]
    settings: NewQueueArgs,
}

pub(super) async fn run(client: &Client, args: CreateArgs, output: Output) -> Result<(), Failure> {
    let CreateArgs { queue: name, topic, filter, start, settings: SettingArgs(settings) } = args;
    let binding = match &topic {
        Some(topic) => {
            let kind = exchange_kind(client.find_topic(topic).await?.as_ref());
            Some(typed_binding(kind, topic, &name, filter.as_deref(), "").map_err(Failure::Refused)?)
        }
        None => None,
    };

    let request = v1::CreateQueueRequest {
        vhost: client.vhost_name(),
        queue: name.clone(),
        settings: settings.to_texts(),
        bindings: Vec::from_iter(binding),
        start: start.to_proto(),
        request_id: None,
    };

    client.create_queue_with(&name, settings.clone(), request.bindings.clone(), start).await?;
    if Declaration::new(&settings).is_stream() {
        return output.result(format!("stream {name} is ready"), &request);
    }

    if let Ok(queue) = client.describe_queue(&name).await {
        let actual = queue.settings();
        note_ineffective(&settings, &actual, Family::Queue, output);

        if actual.queue_type() != Declaration::new(&settings).queue_type() {
            output.note(format!(
                "it already exists as a {} queue, and keeps the defaults of that type",
                actual.queue_type().name()
            ));
        }
    }
    report(client, &request, output).await
}

async fn report(client: &Client, request: &v1::CreateQueueRequest, output: Output) -> Result<(), Failure> {
    let name = &request.queue;

    // The queue may have existed before, with other bindings.
    let bindings = client.describe_queue(name).await?.bindings;
    output.result(ready_text(name, &bindings), request)?;

    if let Some(v1::Binding { topic, filter, .. }) = request.bindings.first()
        && bindings.iter().filter(|binding| binding.topic == *topic && binding.headers.is_none()).count() > 1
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
