//! Decides what happens to each queue of RabbitMQ.

use super::delivery_limits;
use super::snapshot::SourceQueue;
use quorate_client::v1::{self};
use quorate_topology::{is_collecting_queue, is_reserved};

/// Why no link may consume a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    Stream,
    /// Only its own connection can consume an exclusive queue, and a link that pauses would delete an auto-delete queue.
    Temporary,
    ServerNamed,
    DeliveryLimit,
    MqttSession,
    OfLink,
}

/// The next step for a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Leave(Obstacle),
    /// Quorate has no such queue.
    AwaitDestination,
    /// Its policies are unknown until RabbitMQ has statistics of it.
    AwaitStatistics,
    /// Another policy applies in Quorate.
    AwaitPolicy,
    LiftLimit,
    /// Move messages while the consumers at Quorate need more.
    OnDemand,
    /// As [`Self::OnDemand`], also with `--finish`. A move would start the delay of each message again.
    AwaitExpiry,
    /// Move all messages.
    Drain,
}

/// The facts about a queue that RabbitMQ does not know.
#[derive(Clone, Copy, Debug)]
pub(super) struct Circumstances<'a> {
    /// The queue with the same name in Quorate.
    pub(super) destination: Option<&'a v1::Queue>,
    /// Whether `--force` names the queue.
    pub(super) is_forced: bool,
    /// Whether the command runs with `--finish`, and no application is connected to RabbitMQ.
    pub(super) is_finishing: bool,
}

impl Obstacle {
    pub(super) fn of(queue: &SourceQueue, is_forced: bool) -> Option<Self> {
        let obstacles = [
            (Self::Stream, queue.is_stream()),
            (Self::MqttSession, queue.is_mqtt_session()),
            (Self::OfLink, is_collecting_queue(&queue.name)),
            (Self::Temporary, queue.is_temporary()),
            (Self::ServerNamed, is_reserved(&queue.name)),
            (Self::DeliveryLimit, delivery_limits::is_fixed(queue) && !is_forced),
        ];

        obstacles.into_iter().find_map(|(obstacle, applies)| applies.then_some(obstacle))
    }

    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::Stream => "a stream: let its consumers finish it on RabbitMQ",
            Self::MqttSession => {
                "an MQTT session: let its client empty it on RabbitMQ, and subscribe again in Quorate"
            }
            Self::Temporary => "exclusive or auto-delete: let its consumers empty it on RabbitMQ",
            Self::OfLink => "the queue of a link in Quorate: let that link empty it",
            Self::ServerNamed => "named by the server: let its consumers empty it on RabbitMQ",
            Self::DeliveryLimit => {
                "no policy can lift its x-delivery-limit: empty it on RabbitMQ, or use --force"
            }
        }
    }
}

impl Treatment {
    pub(super) fn of(queue: &SourceQueue, circumstances: Circumstances<'_>) -> Self {
        let Circumstances { destination, is_forced, is_finishing } = circumstances;

        if let Some(obstacle) = Obstacle::of(queue, is_forced) {
            return Self::Leave(obstacle);
        }
        let Some(destination) = destination else { return Self::AwaitDestination };

        // Of two policies with one priority, RabbitMQ applies any. The other could drop the messages.
        let policy = queue.policy("policy").filter(|name| !delivery_limits::is_override(name));
        let has_other_policy = policy.is_some_and(|name| {
            !destination.policies.is_empty() && destination.policies.iter().all(|other| other != name)
        });

        if queue.messages.is_none() {
            Self::AwaitStatistics
        } else if has_other_policy && !is_forced {
            Self::AwaitPolicy
        } else if delivery_limits::needs_lifting(queue) {
            Self::LiftLimit
        } else if is_delay_queue(queue) && !is_forced {
            Self::AwaitExpiry
        } else if is_finishing {
            Self::Drain
        } else {
            Self::OnDemand
        }
    }

    /// Whether the queue is ready for a link.
    pub(super) fn wants_link(self) -> bool {
        matches!(self, Self::OnDemand | Self::AwaitExpiry | Self::Drain)
    }
}

/// Whether the messages of the queue expire into an exchange.
pub(super) fn is_delay_queue(queue: &SourceQueue) -> bool {
    queue.has("message-ttl") && queue.has("dead-letter-exchange")
}
