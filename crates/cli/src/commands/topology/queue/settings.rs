//! `quorate queue configure`.

use crate::commands::configure::{Confirmation, suggest_yes};
use crate::commands::topology::setting_args::QueueChangeArgs;
use crate::commands::topology::setting_output::note_ineffective;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax::format_binding;
use quorate_client::{Client, Start};
use quorate_node::{exchange_kind, typed_binding};
use quorate_topology::{Family, Settings};
use quorate_types::Filter;

#[derive(Args, Debug)]
pub(crate) struct ConfigureArgs {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    settings: QueueChangeArgs,
    /// Replace the routing key filters for --topic; may be repeated.
    ///
    /// Messages that are already in the queue stay, and so do bindings that select by headers.
    #[arg(long, requires = "topic", conflicts_with = "dry_run", value_parser = Filter::parse)]
    filter: Vec<Filter>,
    /// The topic whose filters are replaced.
    #[arg(long, requires = "filter")]
    topic: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl ConfigureArgs {
    /// Returns true if no option asks for a change.
    pub(super) fn is_empty(&self) -> bool {
        self.settings.0.is_empty() && self.topic.is_none()
    }
}

pub(super) async fn configure(client: &Client, args: ConfigureArgs, output: Output) -> Result<(), Failure> {
    let ConfigureArgs { queue, settings, filter, topic, confirmation } = args;

    // A mistyped topic must fail before any change. With `auto_create_topics`, a binding would even create that topic.
    if let Some(topic) = &topic {
        client.describe_topic(topic).await?;
    }

    let deleted = client.configure_queue(&queue, &settings.0, confirmation.mode()).await;
    let deleted = deleted.map_err(suggest_yes)?;
    if let Some(topic) = topic {
        replace_filters(client, &topic, &queue, &filter).await?;
    }
    if !confirmation.is_dry_run() {
        note_effect(client, &queue, &settings.0, output).await;
    }
    confirmation.report(("queue", &queue), deleted, output)
}

async fn note_effect(client: &Client, name: &str, given: &Settings, output: Output) {
    if !given.is_empty()
        && let Ok(queue) = client.describe_queue(name).await
    {
        note_ineffective(given, &queue.settings(), Family::Queue, output);
    }
}

/// Adds the new filters before it removes the old ones, so that a message that matches both is never missed.
async fn replace_filters(
    client: &Client,
    topic: &str,
    queue: &str,
    filters: &[Filter],
) -> Result<(), Failure> {
    let kind = exchange_kind(client.find_topic(topic).await?.as_ref());
    let mut added = Vec::new();
    for filter in filters {
        let binding =
            typed_binding(kind, topic, queue, Some(filter.as_str()), "").map_err(Failure::Refused)?;
        added.push(format_binding(&binding));
        client.add_binding(binding, Start::Latest).await?;
    }

    for old in client.describe_queue(queue).await?.bindings {
        if old.topic == topic && old.headers.is_none() && !added.contains(&format_binding(&old)) {
            client.remove_binding(old).await?;
        }
    }
    Ok(())
}
