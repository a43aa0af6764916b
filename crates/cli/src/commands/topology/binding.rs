//! `quorate binding list`: the bindings of all topics in a virtual host.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, table};
use clap::Subcommand;
use quorate_client::syntax::{format_binding, format_topic_binding};
use quorate_client::{Reason, v1};
use serde::Serialize;

const EXAMPLES: &str = "\
To add or remove a binding, use `quorate queue bind` and `unbind`, or `quorate topic bind` and `unbind`.

Examples:
  quorate binding list --vhost shop";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum BindingCommand {
    /// List the bindings of all topics.
    List,
}

#[derive(Serialize)]
struct AllBindings {
    bindings: Vec<v1::Binding>,
    topic_bindings: Vec<v1::TopicBinding>,
}

pub(crate) async fn list(args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    let mut topics = client.topics().await?;
    topics.retain(|topic| topic.bound_queues > 0 || topic.bound_topics > 0);

    let mut to_queues = Vec::new();
    let mut to_topics = Vec::new();
    for topic in topics {
        let description = match client.describe_topic(&topic.name).await {
            Err(error) if error.refusal().reason == Reason::TopicNotFound => continue,
            description => description?,
        };
        to_queues.extend(description.bindings);
        to_topics.extend(description.topic_bindings);
    }

    let mut rows = Vec::new();
    for binding in &to_queues {
        rows.push(vec![
            binding.topic.clone(),
            format_binding(binding),
            "queue".to_owned(),
            binding.queue.clone(),
        ]);
    }
    for binding in &to_topics {
        rows.push(vec![
            binding.from.clone(),
            format_topic_binding(binding),
            "topic".to_owned(),
            binding.to.clone(),
        ]);
    }
    rows.sort();

    let document = AllBindings { bindings: to_queues, topic_bindings: to_topics };
    output.result(table(&["SOURCE", "FILTER", "KIND", "DESTINATION"], rows), &document)
}
