//! Removes the queues and bindings that a shovel has declared for itself.

use super::checkpoint::CheckpointQueue;
use super::peer::Peer;
use super::problem::Problem;
use crate::context::{LinkContext, queue_name};
use crate::definition::shovel::{DeleteAfter, Shovel, SourceKind};
use crate::definition::uri::AmqpUri;
use quorate_amqp::codec::Method;
use quorate_amqp::codec::method::{QueueDelete, QueueUnbind};
use quorate_topology::is_link_queue;
use std::time::Duration;
use tokio::time::sleep;

/// A new leader cleans up just after a failure, when the other end may still be electing a leader too.
const RETRIES: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Cleans up after a shovel that was deleted, or replaced by `successor`. It logs a warning for each queue that remains.
///
/// A replaced shovel deletes no queue, because its new URIs may name the same cluster.
pub(crate) async fn clean_up(shovel: &Shovel, successor: Option<&Shovel>, context: &LinkContext) {
    let Shovel { source, destination, .. } = shovel;

    if let SourceKind::Exchange { name, key } = &source.kind {
        let queue = queue_name(source, &context.id);
        let unbind = QueueUnbind {
            queue: queue.as_bytes(),
            exchange: name.as_bytes(),
            routing_key: key.as_bytes(),
            ..Default::default()
        };

        match successor {
            None => delete_queue(&source.uris, &queue, context).await,
            Some(new) if new.source.kind != source.kind => {
                remove(&source.uris, &queue, unbind.into(), context).await
            }
            Some(_) => {}
        }
    }

    let may_have_checkpoint = !shovel.is_atomic() || shovel.delete_after != DeleteAfter::Never;
    if successor.is_none() && may_have_checkpoint {
        delete_queue(&destination.uris, &CheckpointQueue::name(context), context).await;
    }
}

/// Deletes a queue of a link, or logs why it remains.
pub(crate) async fn delete_queue(uris: &[AmqpUri], queue: &str, context: &LinkContext) {
    let delete = QueueDelete { queue: queue.as_bytes(), ..Default::default() };

    // The queue would grow forever if the link's owner has lost its permissions.
    let context = LinkContext { client: context.term.client_of(None), ..context.clone() };
    remove(uris, queue, delete.into(), &context).await;
}

async fn remove(uris: &[AmqpUri], queue: &str, method: Method<'_>, context: &LinkContext) {
    let reason = if !context.is_restored || uris.iter().all(|uri| uri.is_in(context.term.vhost())) {
        let mut result = try_to_remove(uris, queue, method, context).await;
        for _ in 0..RETRIES {
            if result.is_err() {
                sleep(RETRY_DELAY).await;
                result = try_to_remove(uris, queue, method, context).await;
            }
        }

        let Err(problem) = result else { return };
        problem.to_string()
    } else {
        "the link was never resumed, and may be a restored copy of one that still runs".to_owned()
    };
    tracing::warn!(
        vhost = %context.term.vhost(),
        link = %context.key,
        queue,
        reason,
        "cannot remove a queue or binding of a link: if it exists, delete it yourself"
    );
}

async fn try_to_remove(
    uris: &[AmqpUri],
    queue: &str,
    method: Method<'_>,
    context: &LinkContext,
) -> Result<(), Problem> {
    let mut peer = Peer::connect(uris, context).await?;
    if peer.is_quorate() || !is_link_queue(queue) {
        peer.call(method).await?;
    }

    peer.close().await;
    Ok(())
}
