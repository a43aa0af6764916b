//! Moves: local shovels that the broker has defined for a user.
//!
//! The shovel has all permissions, because the user may not declare a checkpoint queue. So it runs only while the user could start it.

use crate::context::{Ending, LinkContext};
use crate::definition::fields::{Fields, invalid};
use crate::definition::shovel::{DestinationKind, Shovel, SourceKind};
use crate::shovel::{self, alongside};
use quorate_broker::Caller;
use quorate_broker::Requirement::{AllRoutingKeys, OnName};
use quorate_types::Permission::{Consume, Publish};
use quorate_types::{DEFAULT_EXCHANGE, Reason, Refusal, UserName, VhostName};
use std::future::pending;
use std::time::Duration;
use tokio::time::sleep;

/// The time between two checks of the user's permissions.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The definition of a move.
#[derive(PartialEq)]
pub(crate) struct Move {
    pub(crate) shovel: Shovel,
    /// The stored user that has started the move. `None` if authentication was off, or if a token has named the roles.
    user: Option<UserName>,
}

impl Move {
    pub(crate) fn parse(mut fields: Fields) -> Result<Self, Refusal> {
        let user = fields.text("user")?.map(|name| UserName::parse(&name)).transpose();
        let user = user.map_err(|_| invalid("user", "must be the name of a user"))?;
        let end = fields.number("src-before-position", 0..=u64::MAX)?;

        let mut shovel = Shovel::parse(fields)?;
        shovel.source.end = end;
        Ok(Self { user, shovel })
    }

    pub(crate) async fn run(&self, context: &LinkContext) -> Ending {
        let caller = context.term.client_of(self.user.as_ref()).caller;
        let check = || self.check(&caller, context.term.vhost());

        while !context.stop.is_cancelled() {
            if check().is_err() {
                // This node may not know of a new permission yet.
                context.stop.run_until_cancelled(sleep(CHECK_INTERVAL)).await;
                if let Err(refusal) = check() {
                    context.monitor.set_refused(refusal.message, Some(refusal.reason));
                }
                continue;
            }

            let permitted = LinkContext { stop: context.stop.child_token(), ..context.clone() };
            let stop_when_forbidden = async {
                while check().is_ok() {
                    sleep(CHECK_INTERVAL).await;
                }
                permitted.stop.cancel();
                pending().await
            };

            let running = Box::pin(shovel::run(&self.shovel, &permitted));
            if alongside(running, stop_when_forbidden).await == Ending::Finished {
                return Ending::Finished;
            }
        }
        Ending::Stopped
    }

    fn check(&self, caller: &Caller, vhost: &VhostName) -> Result<(), Refusal> {
        let Shovel { source, destination, .. } = &self.shovel;
        if !source.uris.iter().chain(&destination.uris).all(|uri| uri.is_in(vhost)) {
            return Err(Refusal::invalid("the move was restored from another virtual host: delete it"));
        }

        let (SourceKind::Queue(from) | SourceKind::Exchange { name: from, .. }) = &source.kind;
        let to = match &destination.kind {
            DestinationKind::Exchange { name: Some(name), .. } => name.as_str(),
            DestinationKind::Exchange { name: None, .. } | DestinationKind::Queue(_) => DEFAULT_EXCHANGE,
        };

        let vhost = vhost.as_str();
        let needs =
            [OnName(Consume, vhost, from), OnName(Publish, vhost, to), AllRoutingKeys(Publish, vhost, to)];

        needs.into_iter().try_for_each(|need| {
            caller.check(need).map_err(|refusal| {
                if refusal.is_retryable() {
                    return refusal;
                }
                Refusal::new(Reason::PermissionDenied, format!("the user of the move no longer has {need}"))
            })
        })
    }
}
