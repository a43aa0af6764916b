//! The typed definitions of links, and their validation.

pub(crate) mod fields;
#[cfg(test)]
mod fuzz;
mod redact;
pub(crate) mod shovel;
#[cfg(test)]
mod tests;
pub(crate) mod uri;
pub(crate) mod webhook;

pub(crate) use redact::{redact, redact_json};

use crate::context::{Ending, LinkContext};
use crate::federation::{
    FederatedExchange, OWN_HOST, parse_queue_arguments, summarize_set, summarize_upstream,
};
use crate::moves::Move;
use fields::Fields;
use quorate_broker::LinkSummary;
use quorate_machine::LinkKind;
use quorate_types::Refusal;
use serde_json::{Map, Value as Json};
use shovel::{Shovel, Source, SourceKind};
use uri::AmqpUri;
use webhook::Webhook;

/// A valid definition. It has no debug output, because it contains secrets.
#[derive(PartialEq)]
pub(crate) enum Definition {
    Shovel(Box<Shovel>),
    Webhook(Box<Webhook>),
    Move(Box<Move>),
    /// Derived from an upstream and a policy.
    FederatedExchange(Box<FederatedExchange>),
}

/// Validates the definition of a row.
pub(crate) fn summarize(kind: LinkKind, json: &Json) -> Result<LinkSummary, Refusal> {
    if json.to_string().contains(redact::HIDDEN) {
        return Err(Refusal::invalid(
            "the definition was listed without its secrets: replace each value that is marked as hidden",
        ));
    }

    match kind {
        LinkKind::FederationUpstream => summarize_upstream(json),
        LinkKind::FederationUpstreamSet => summarize_set(json),
        LinkKind::Shovel | LinkKind::Move => Ok(Definition::parse(kind, json)?.summary()),
    }
}

/// Whether the definition `new` reaches the queues that `old` has declared for itself at its source, and gives them the same
/// arguments. An existing queue cannot get others.
pub(crate) fn keeps_own_queues(kind: LinkKind, old: &Json, new: &Json) -> bool {
    let Some(old) = OwnQueues::of(kind, old) else { return true };

    OwnQueues::of(kind, new)
        .is_some_and(|new| AmqpUri::is_same_place(&old.place, &new.place) && old.arguments == new.arguments)
}

/// The queues that a link declares for itself.
struct OwnQueues {
    place: Vec<AmqpUri>,
    arguments: Map<String, Json>,
}

impl OwnQueues {
    fn of(kind: LinkKind, json: &Json) -> Option<Self> {
        if kind == LinkKind::FederationUpstream {
            let mut fields = Fields::new(json).ok()?;
            let place = AmqpUri::parse_list_in(&mut fields, "uri", OWN_HOST).ok()?;
            return Some(Self { place, arguments: parse_queue_arguments(&mut fields).ok()? });
        }

        let Definition::Shovel(shovel) = Definition::parse(kind, json).ok()? else { return None };
        let Source { kind, uris, queue_arguments, .. } = shovel.source;
        matches!(kind, SourceKind::Exchange { .. })
            .then_some(Self { place: uris, arguments: queue_arguments })
    }
}

impl Definition {
    /// # Errors
    /// `INVALID_ARGUMENT`, with a text that names the key but not its value.
    pub(crate) fn parse(kind: LinkKind, json: &Json) -> Result<Self, Refusal> {
        match kind {
            LinkKind::Shovel if Webhook::is_meant_by(json) => {
                Ok(Self::Webhook(Webhook::parse(Fields::new(json)?)?.into()))
            }
            LinkKind::Shovel => Ok(Self::Shovel(Shovel::parse(Fields::new(json)?)?.into())),
            LinkKind::Move => Ok(Self::Move(Move::parse(Fields::new(json)?)?.into())),
            LinkKind::FederationUpstream | LinkKind::FederationUpstreamSet => {
                Err(Refusal::invalid(format_args!("a {} moves no messages itself", kind.component())))
            }
        }
    }

    /// The source, if the link collects its messages in a queue of its own.
    pub(crate) fn collecting_source(&self) -> Option<&Source> {
        match self {
            Self::Shovel(shovel) if matches!(shovel.source.kind, SourceKind::Exchange { .. }) => {
                Some(&shovel.source)
            }
            Self::FederatedExchange(link) => Some(&link.shovel.source),
            Self::Shovel(_) | Self::Webhook(_) | Self::Move(_) => None,
        }
    }

    pub(crate) fn summary(&self) -> LinkSummary {
        match self {
            Self::Shovel(shovel) => shovel.summary(),
            Self::Webhook(webhook) => webhook.summary(),
            Self::Move(link) => link.shovel.summary(),
            Self::FederatedExchange(link) => link.shovel.summary(),
        }
    }

    /// Moves messages until the link is asked to stop, or has done its work. It retries after each failure.
    pub(crate) async fn run(&self, context: &LinkContext) -> Ending {
        match self {
            Self::Shovel(shovel) => crate::shovel::run(shovel, context).await,
            Self::Webhook(webhook) => crate::webhook::run(webhook, context).await,
            Self::Move(link) => link.run(context).await,
            Self::FederatedExchange(link) => link.run(false, context).await,
        }
    }

    /// Removes the objects that the link has declared for itself, unless the next definition of the same link uses them.
    pub(crate) async fn clean_up(&self, successor: Option<&Self>, context: &LinkContext) {
        match (self, successor) {
            (Self::Shovel(old), Some(Self::Shovel(new))) => {
                crate::shovel::clean_up(old, Some(new), context).await
            }
            (Self::Shovel(old), _) => crate::shovel::clean_up(old, None, context).await,
            (Self::Webhook(_), _) => {}
            (Self::Move(_) | Self::FederatedExchange(_), Some(_)) => {}
            (Self::Move(old), None) => crate::shovel::clean_up(&old.shovel, None, context).await,
            (Self::FederatedExchange(old), None) => old.clean_up(context).await,
        }
    }
}
