//! Keeps the queue of a link bound to its source exchange, whether the link runs or not.

use super::peer::Peer;
use super::problem::Problem;
use super::source::declare;
use crate::context::{LinkContext, queue_name};
use crate::definition::shovel::Source;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time between two looks at the queue.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// How often a queue in another place is bound again. A server does not report that an exchange was deleted with its bindings.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// Declares and binds the queue.
pub(crate) async fn prepare(source: &Source, context: &LinkContext) -> Result<(), Problem> {
    let mut peer = Peer::connect(&source.uris, context).await?;
    declare(&mut peer, source, context).await?;
    peer.close().await;
    Ok(())
}

/// Repairs the queue and its binding. Reports its length if the link is paused.
pub(crate) async fn watch(source: &Source, is_paused: bool, context: &LinkContext) -> Infallible {
    loop {
        let Err(problem) = Box::pin(watch_until_failure(source, is_paused, context)).await;
        tracing::debug!(vhost = %context.term.vhost(), link = %context.key, %problem, "cannot see the queue of a link");
        sleep(WATCH_INTERVAL).await;
    }
}

async fn watch_until_failure(
    source: &Source,
    is_paused: bool,
    context: &LinkContext,
) -> Result<Infallible, Problem> {
    let queue = queue_name(source, &context.id);
    let is_local = source.uris.iter().all(|uri| uri.is_in(context.term.vhost()));
    let mut peer = Peer::connect(&source.uris, context).await?;
    let mut repair_at = Instant::now();

    loop {
        let needs_repair = if is_local {
            context.term.read(|vhost| vhost.is_bound(&queue)) == Some(false)
        } else {
            repair_at <= Instant::now()
        };
        if needs_repair {
            declare(&mut peer, source, context).await?;
            repair_at = Instant::now() + REPAIR_INTERVAL;
        }

        if is_paused {
            let ready = peer.count_queue(&queue).await?.ready;
            context.monitor.update(|status| status.collected = ready);
        }

        if let Ok(input) = timeout(WATCH_INTERVAL, peer.next()).await {
            return Err(input.err().unwrap_or(Problem::Flood));
        }
    }
}
