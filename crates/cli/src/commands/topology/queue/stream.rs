//! Lets the commands for queues work on a stream, which is stored as a topic.

use crate::commands::topology::topic;
use crate::output::Output;
use crate::output::failure::Failure;
use quorate_client::{Client, Reason, v1};

/// Returns the result of a command for the queue `name`. If that is a stream, runs `on_stream` with its topic instead.
pub(super) async fn or_stream(
    client: &Client,
    name: &str,
    result: Result<(), Failure>,
    on_stream: impl AsyncFnOnce(String) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if matches!(&result, Err(Failure::Refused(refusal)) if refusal.reason == Reason::QueueNotFound)
        && let Some(topic) = client.find_stream(name).await
    {
        return on_stream(topic.name).await;
    }

    result
}

pub(super) async fn describe(
    client: &Client,
    name: &str,
    topic: &str,
    output: Output,
) -> Result<(), Failure> {
    output.note(format!("{name} is a stream, which is stored as the topic {topic}"));

    topic::describe(client, topic, output).await
}

pub(super) async fn delete(
    client: &Client,
    request: &v1::DeleteQueueRequest,
    topic: &str,
    yes: bool,
    output: Output,
) -> Result<(), Failure> {
    if !yes {
        topic::check_empty(client, topic).await?;
    }
    client.delete_topic(topic).await?;

    output.result(format!("deleted stream {}", request.queue), request)
}
