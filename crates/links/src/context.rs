//! The surroundings of a running link.

use crate::definition::Definition;
use crate::definition::shovel::{Source, SourceKind};
use crate::memory::NodeMemory;
use crate::plan::Plan;
use quorate_amqp_server::AmqpServer;
use quorate_broker::{Broker, Client, LinkEnds, LinkMonitor, LinkTerm, LinkVersion};
use quorate_machine::{LinkId, LinkKey};
use quorate_types::VhostName;
use ring::digest::{SHA256, digest};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The parts of a node that all its links share.
pub(crate) struct Node {
    pub(crate) broker: Broker,
    pub(crate) amqp: Arc<AmqpServer>,
    pub(crate) memory: Arc<NodeMemory>,
}

/// The handles that one link uses.
#[derive(Clone)]
pub(crate) struct LinkContext {
    /// See [`Plan::version`].
    pub(crate) version: Option<LinkVersion>,
    pub(crate) term: LinkTerm,
    pub(crate) broker: Broker,
    pub(crate) amqp: Arc<AmqpServer>,
    pub(crate) memory: Arc<NodeMemory>,
    /// Has the current permissions of the link's owner.
    pub(crate) client: Client,
    pub(crate) key: LinkKey,
    pub(crate) id: LinkId,
    pub(crate) monitor: LinkMonitor,
    /// Asks the link to finish the messages in flight and to return. It is dropped if that takes too long.
    pub(crate) stop: CancellationToken,
    /// Whether the link may be the copy of one that runs elsewhere.
    pub(crate) is_restored: bool,
}

/// Why a link has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It was asked to stop.
    Stopped,
    /// It has done its work, and must be deleted.
    Finished,
}

impl LinkContext {
    /// `former` is the context in which the same link has run until now.
    pub(crate) fn new(node: &Node, term: &LinkTerm, plan: &Plan, former: Option<&Self>) -> Self {
        let monitor = former.map_or_else(|| term.report(plan.key.clone()), |former| former.monitor.clone());
        let ends = ends_of(plan, term.vhost());
        monitor.update(|status| {
            // The warning about discarded messages is about the former destination.
            if status.ends.destination != ends.destination {
                status.discarded = 0;
            }
            status.labels.clone_from(&plan.labels);
            status.ends = ends;
        });

        Self {
            term: term.clone(),
            broker: node.broker.clone(),
            amqp: Arc::clone(&node.amqp),
            memory: Arc::clone(&node.memory),
            client: client_of(plan, term),
            key: plan.key.clone(),
            id: plan.id,
            version: plan.version.clone(),
            monitor,
            stop: CancellationToken::new(),
            is_restored: plan.is_restored,
        }
    }

    /// Names the link in the names of its queues, without revealing its ID.
    pub(crate) fn public_id(&self) -> String {
        public_id(&self.id)
    }

    /// Reports that the link has tried to bind its queue. The request that has changed the link waits for that.
    pub(crate) fn record_preparation(&self) {
        self.monitor.update(|status| status.prepared_for.clone_from(&self.version));
    }
}

/// The name of the queue that a link binds to its source exchange.
pub(crate) fn own_queue_name(id: &LinkId) -> String {
    format!("quorate.link.{}", public_id(id))
}

fn client_of(plan: &Plan, term: &LinkTerm) -> Client {
    let owner = plan.owner.as_ref();

    match plan.definition.as_ref().ok().and_then(Definition::collecting_source) {
        Some(source) => term.collecting_client_of(owner, queue_name(source, &plan.id)),
        None => term.client_of(owner),
    }
}

/// The name of the queue from which the link with this ID consumes.
pub(crate) fn queue_name(source: &Source, id: &LinkId) -> String {
    match &source.kind {
        SourceKind::Queue(name) => name.clone(),
        SourceKind::Exchange { .. } => own_queue_name(id),
    }
}

fn ends_of(plan: &Plan, vhost: &VhostName) -> LinkEnds {
    let Ok(definition) = &plan.definition else { return LinkEnds::default() };
    let summary = definition.summary();

    let is_local = summary.source_vhost.as_deref() == Some(vhost.as_str());
    let local_queue = is_local.then(|| summary.source_queue.unwrap_or_else(|| own_queue_name(&plan.id)));

    LinkEnds { source: summary.source, destination: summary.destination, local_queue }
}

fn public_id(id: &LinkId) -> String {
    let hash = digest(&SHA256, id);
    format!("{:032x}", hash.as_ref().first_chunk().copied().map_or(0, u128::from_be_bytes))
}
