//! Webhooks: links that post each message of a local queue to a URL.
//!
//! A webhook is an ordinary consumer. It acks a message after a status 2xx, and otherwise nacks it with a delay. So the queue keeps
//! all state, which survives a failover, and only the queue's own limits make a dead letter.

mod connection;
mod dispatcher;
mod poster;
mod retries;
mod server;
pub(crate) mod signature;

use crate::context::{Ending, LinkContext};
use crate::definition::webhook::Webhook;
use dispatcher::{Dispatcher, Exit};
use quorate_broker::{AttachRequest, LinkState, MessageForm, OpenOptions, VhostClient};
use quorate_machine::{ConsumerMode, LinkChange, LinkPause, OpError};
use quorate_topology::QueueKind;
use quorate_types::{QueueName, Refusal};
use server::Server;
use std::time::Duration;
use tokio::time::sleep;

/// The pause after a failure of the node, such as an election.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after a failure that an operator must fix, such as a missing queue.
const BLOCKED_DELAY: Duration = Duration::from_secs(5);

const OPTIONS: OpenOptions = OpenOptions {
    client_retries: true,
    is_long_lived: false,
    administrators_impersonate: false,
    form: MessageForm::Grpc,
};

/// The facts about the source queue that decide how its messages are sent.
struct Source {
    kind: QueueKind,
    is_empty: bool,
}

/// Runs a webhook until it is asked to stop.
pub(crate) async fn run(webhook: &Webhook, context: &LinkContext) -> Ending {
    let LinkContext { monitor, stop, .. } = context;

    while !stop.is_cancelled() {
        let result = Box::pin(consume(webhook, context)).await;
        monitor.update(|status| status.pending = 0);

        let is_retryable = result.as_ref().is_err_and(Refusal::is_retryable);
        match result {
            Err(_) if is_retryable && monitor.state() == LinkState::Running => {
                monitor.set_state(LinkState::Starting)
            }
            Err(refusal) => monitor.set_refused(refusal.message, Some(refusal.reason)),
            // The loop continues, because an operator can resume the link before its supervisor has seen the pause.
            Ok(()) => {}
        }
        stop.run_until_cancelled(sleep(if is_retryable { RETRY_DELAY } else { BLOCKED_DELAY })).await;
    }
    Ending::Stopped
}

/// Attaches one consumer, and posts its messages. Succeeds if the link is stopped or paused.
async fn consume(webhook: &Webhook, context: &LinkContext) -> Result<(), Refusal> {
    let LinkContext { term, broker, client, key, monitor, .. } = context;
    let queue = &webhook.queue;

    let vhost = broker.vhost(client, term.vhost().as_str()).await?.open(OPTIONS).await?;

    let source = Source::inspect(&vhost, queue)?;
    let server = Server::new(webhook, term).await?;

    let request = AttachRequest {
        queue: queue.clone(),
        permission_name: Some(queue.clone()),
        // A queue with one active consumer expects its messages to be processed one at a time.
        credit: if source.kind.has_single_active_consumer() { 1 } else { webhook.parallel },
        priority: 0,
        identity: None,
        mode: ConsumerMode::Normal,
        held: Vec::new(),
    };
    let consumer = vhost.attach(request).await?;

    vhost.catch_up().await?;
    let origin = vhost.queue_origin(queue).ok_or_else(|| OpError::QueueNotFound(queue.clone()))?;

    // With messages, a blocked link must first show that it can deliver one.
    if source.is_empty || monitor.state() != LinkState::Blocked {
        monitor.set_running();
    }

    let dispatcher = Dispatcher::new(context, &server, consumer, origin, source.kind);
    if dispatcher.run().await? == Exit::Gone {
        tracing::warn!(vhost = %term.vhost(), link = %key, "pausing a webhook, because its server has answered 410 Gone");
        term.change(LinkChange::SetPaused(key.clone(), LinkPause::DestinationGone)).await?;
    }
    Ok(())
}

impl Source {
    fn inspect(vhost: &VhostClient, queue: &QueueName) -> Result<Self, Refusal> {
        vhost.check_consume(queue)?;

        vhost.read(|vhost| {
            let config =
                vhost.config_of_queue(queue.as_str()).ok_or_else(|| OpError::QueueNotFound(queue.clone()))?;
            if config.lifetime.delete_when_unused {
                return Err(Refusal::invalid(format_args!(
                    "queue {queue} is deleted when unused, so a failover would delete its messages: use another queue"
                )));
            }
            Ok(Self { kind: config.kind, is_empty: vhost.ready_count(queue.as_str()) == Some(0) })
        })?
    }
}
