//! The link of a federated exchange: a shovel from a queue at the upstream, which has the bindings of the local exchange.

use super::NAME_PREFIX;
use super::bindings::BindingCopier;
use super::objects::Shape;
use super::upstream::Upstream;
use crate::context::{Ending, LinkContext};
use crate::definition::shovel::{Destination, DestinationKind, Shovel};
use crate::definition::uri::AmqpUri;
use crate::shovel;
use crate::shovel::peer::QueueCounts;
use crate::shovel::problem::Problem;
use quorate_broker::LinkState;
use quorate_types::TopicName;
use serde_json::{Map, Value as Json};
use std::time::Duration;
use tokio::time::sleep;

/// Leaves room for the other parts in the 255 bytes of a name.
const EXCHANGE_NAME_BYTES_MAX: usize = 150;

/// A link retries this often in quick succession before it is blocked. The connection of a former leader takes a moment to end.
const QUICK_RETRIES: u32 = 4;
const QUICK_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How often a retiring link looks whether its queue is empty.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The two exchanges of a link.
#[derive(PartialEq)]
pub(super) struct Ends {
    /// The link's own virtual host.
    pub(super) local: AmqpUri,
    pub(super) name: TopicName,
    pub(super) shape: Shape,
    pub(super) remote_name: String,
}

/// The definition of the link of a federated exchange.
#[derive(PartialEq)]
pub(crate) struct FederatedExchange {
    pub(super) ends: Ends,
    /// The queue at the upstream. It keeps the messages while the link is down.
    pub(super) queue: String,
    pub(super) queue_arguments: Map<String, Json>,
    pub(crate) shovel: Shovel,
    pub(super) keeps_queue: bool,
    /// No policy asks for the link any more. It collects no new message, and finishes when its queue is empty.
    pub(crate) is_retiring: bool,
}

impl FederatedExchange {
    /// `public_id` tells the queues of several links apart.
    pub(super) fn new(upstream: &Upstream, ends: Ends, public_id: [u8; 16]) -> Self {
        let short_name = &ends.remote_name[..ends.remote_name.floor_char_boundary(EXCHANGE_NAME_BYTES_MAX)];
        let queue = format!("{NAME_PREFIX}{short_name} -> quorate {:032x}", u128::from_be_bytes(public_id));

        let kind = DestinationKind::Exchange { name: Some(ends.name.to_string()), key: None };
        let received_from = [("uri", upstream.public_uri()), ("exchange", ends.remote_name.clone())];
        let destination = Destination {
            received_from: Some(
                received_from.into_iter().map(|(key, text)| (key.to_owned(), text.into())).collect(),
            ),
            ..Destination::new(vec![ends.local.clone()], kind)
        };

        // A queue that the shovel had declared would have no bindings.
        let mut shovel = upstream.shovel(queue.clone(), destination);
        shovel.source.is_predeclared = true;

        let options = &upstream.options;
        Self {
            ends,
            queue,
            queue_arguments: options.queue_arguments.clone(),
            shovel,
            keeps_queue: options.keeps_queue,
            is_retiring: false,
        }
    }

    /// Runs the shovel only while the bindings are being copied, so that the link never looks healthy while it misses messages.
    pub(crate) async fn run(&self, is_paused: bool, context: &LinkContext) -> Ending {
        let mut failures = 0u32;

        while let Some(opened) =
            context.stop.run_until_cancelled(Box::pin(BindingCopier::open(self, context))).await
        {
            if !self.is_retiring {
                context.record_preparation();
            }

            let problem = match opened {
                Err(problem) => problem,
                Ok(mut copier) => {
                    failures = 0;
                    let result = Box::pin(self.run_with(&mut copier, is_paused, context)).await;
                    copier.close().await;
                    match result {
                        Ok(ending) => return ending,
                        Err(problem) => problem,
                    }
                }
            };

            failures = failures.saturating_add(1);
            context.monitor.update(|status| status.failures += 1);
            let is_blocked = failures > QUICK_RETRIES;
            if is_blocked && !is_paused {
                context.monitor.set_blocked(format!("cannot copy the bindings to the upstream: {problem}"));
            } else if !is_paused {
                context.monitor.set_state(LinkState::Starting);
            }

            let delay = if is_blocked { self.shovel.reconnect_delay } else { QUICK_RETRY_DELAY };
            context.stop.run_until_cancelled(sleep(delay)).await;
        }

        Ending::Stopped
    }

    async fn run_with(
        &self,
        copier: &mut BindingCopier<'_>,
        is_paused: bool,
        context: &LinkContext,
    ) -> Result<Ending, Problem> {
        if !self.is_retiring {
            return tokio::select! {
                biased;
                () = Box::pin(self.move_messages(is_paused, context)) => Ok(Ending::Stopped),
                problem = Box::pin(copier.follow()) => Err(problem),
            };
        }

        context.monitor.update(|status| status.runs_for = None);
        while !context.stop.is_cancelled() {
            // AMQP does not count the messages that a consumer holds, so the shovel stops before each look.
            if copier.count_queue().await? == QueueCounts::default() {
                return Ok(Ending::Finished);
            }

            let round = LinkContext { stop: context.stop.child_token(), ..context.clone() };
            let ending = async {
                sleep(QUICK_RETRY_DELAY).await;
                while copier.count_queue().await.is_ok_and(|counts| counts.ready > 0)
                    || round.monitor.pending() > 0
                {
                    if round.stop.run_until_cancelled(sleep(DRAIN_CHECK_INTERVAL)).await.is_none() {
                        break;
                    }
                }
                round.stop.cancel();
            };
            futures::join!(Box::pin(self.move_messages(is_paused, &round)), ending);
        }
        Ok(Ending::Stopped)
    }

    async fn move_messages(&self, is_paused: bool, context: &LinkContext) {
        if is_paused {
            context.stop.cancelled().await;
        } else {
            shovel::run(&self.shovel, context).await;
        }
    }

    /// Deletes the queues of a deleted link. The upstream then deletes the bindings and the auto-delete exchange in front of its queue.
    pub(crate) async fn clean_up(&self, context: &LinkContext) {
        if !self.keeps_queue {
            shovel::delete_queue(&self.shovel.source.uris, &self.queue, context).await;
        }
        shovel::clean_up(&self.shovel, None, context).await;
    }
}
