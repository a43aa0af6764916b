//! The options that `quorate queue create` and `configure` share, and the implementation of `configure`.

use crate::commands::annotations::AnnotationArgs;
use crate::commands::configure::{Confirmation, suggest_yes};
use crate::commands::setting_args::SettingArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax::format_binding;
use quorate_client::{Client, QueueSettings, Start};
use quorate_node::{exchange_kind, typed_binding};
use quorate_types::Filter;

/// The settings that can be changed after creation.
#[derive(Args, Debug, Default, PartialEq)]
pub(super) struct Settings {
    #[command(flatten)]
    values: SettingArgs<QueueSettings>,
    #[command(flatten)]
    annotations: AnnotationArgs,
}

impl From<Settings> for QueueSettings {
    fn from(args: Settings) -> Self {
        let SettingArgs(mut settings) = args.values;
        args.annotations.apply(&mut settings, Self::annotation);
        settings
    }
}

#[derive(Args, Debug)]
pub(crate) struct ConfigureArgs {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    settings: Settings,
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
        self.settings == Settings::default() && self.topic.is_none()
    }
}

pub(super) async fn configure(client: &Client, args: ConfigureArgs, output: Output) -> Result<(), Failure> {
    let ConfigureArgs { queue, settings, filter, topic, confirmation } = args;

    // A mistyped topic must fail before any change. With `auto_create_topics`, a binding would even create that topic.
    if let Some(topic) = &topic {
        client.describe_topic(topic).await?;
    }

    let deleted = client.configure_queue(&queue, &settings.into(), confirmation.mode()).await;
    let deleted = deleted.map_err(suggest_yes)?;
    if let Some(topic) = topic {
        replace_filters(client, &topic, &queue, &filter).await?;
    }
    confirmation.report(("queue", &queue), deleted, output)
}

/// Adds the new filters before it removes the old ones, so that a message that matches both is never missed.
async fn replace_filters(
    client: &Client,
    topic: &str,
    queue: &str,
    filters: &[Filter],
) -> Result<(), Failure> {
    let kind = exchange_kind(topic, client.find_topic(topic).await?.as_ref());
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
