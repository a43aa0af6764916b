//! Reads a virtual host on this node or on another. The definitions, the links, the searches and the management API need that,
//! because no proxy takes their calls to a node with a replica.

use super::catalog::Catalog;
use crate::data::gateway::{Gateway, START_WAIT_MAX, unknown_query};
use quorate_consensus::{Group, run_blocking};
use quorate_machine::{NodeRecord, VhostState};
use quorate_types::{GroupId, Reason, Refusal, TextFilter};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The virtual hosts that are read at the same time. It hides the latency of other nodes, and bounds the memory.
pub(crate) const HOSTS_AT_ONCE: usize = 64;

/// A summary or a search waits for an election, but no longer. Then it marks the virtual host as unavailable.
pub(crate) const HOST_TIMEOUT: Duration = Duration::from_secs(3);

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Where a query reads a virtual host.
pub(crate) enum Source<'a> {
    Local(Group),
    /// Another node, which answers from its own replica and never forwards the query.
    Remote(&'a Gateway, NodeRecord, GroupId),
}

impl<'a> Source<'a> {
    /// The answers reflect every change that was confirmed before this call.
    pub(crate) async fn find(gateway: &'a Gateway, vhost: &str) -> Result<Self, Refusal> {
        let source = Self::of_group(gateway, Box::pin(gateway.group_of(vhost)).await?)?;

        if let Self::Local(replica) = &source {
            gateway.caught_up_replica(replica.id(), gateway.deadline()).await?;
        }
        Ok(source)
    }

    /// Prefers the replica on this node, which may lag.
    pub(super) fn of_group(gateway: &'a Gateway, group: GroupId) -> Result<Self, Refusal> {
        Ok(match gateway.node_with_replica(group) {
            Some(node) => Self::Remote(gateway, node, group),
            None => Self::Local(gateway.local_group(group)?.group),
        })
    }

    pub(super) async fn names(&self, query: ListQuery) -> Result<Vec<String>, Refusal> {
        match self {
            Self::Local(replica) => Ok(names_in(replica, &query)),
            Self::Remote(gateway, node, group) => Ok(gateway.list_remote(node, *group, query).await?.names),
        }
    }

    pub(super) async fn part(&self, query: ListQuery) -> Result<Catalog, Refusal> {
        match self {
            Self::Local(replica) => Ok(Catalog::read(replica, &query)),
            Self::Remote(gateway, node, group) => {
                Catalog::decode(&gateway.list_remote(node, *group, query).await?.catalog)
            }
        }
    }
}

pub(super) fn query(kind: Kind) -> ListQuery {
    ListQuery { kind: kind.into(), ..ListQuery::default() }
}

/// Answers the query of another node.
///
/// # Errors
/// `UNAVAILABLE` if this version does not know the kind of query.
pub(crate) fn answer(replica: &Group, query: &ListQuery) -> Result<ListResponse, Refusal> {
    let mut response = ListResponse::default();

    match query.kind() {
        Kind::Unspecified => return Err(unknown_query()),
        Kind::QueueNames | Kind::TopicNames => response.names = names_in(replica, query),
        Kind::TopicCatalog | Kind::QueueCatalog | Kind::VhostCatalog | Kind::Figures => {
            let catalog = Catalog::read(replica, query);
            response.catalog =
                run_blocking(|| serde_json::to_vec(&catalog)).map_err(Refusal::invalid)?.into();
        }
    }
    Ok(response)
}

/// Repeats `read` briefly while a virtual host starts. Returns `None` if it has been deleted, also in the meantime.
pub(crate) async fn unless_deleted<T, F: Future<Output = Result<T, Refusal>>>(
    gateway: &Gateway,
    vhost: &str,
    read: impl Fn() -> F,
) -> Result<Option<T>, Refusal> {
    let deadline = Instant::now() + START_WAIT_MAX;
    let is_deleted = || Box::pin(is_deleted(gateway, vhost));

    // The read of a group that has stopped would wait for its timeout.
    let deletion = async {
        sleep(CHECK_INTERVAL).await;
        while !is_deleted().await {
            sleep(CHECK_INTERVAL).await;
        }
    };
    let reading = async {
        loop {
            let refusal = match Box::pin(read()).await {
                Ok(found) => return Ok(Some(found)),
                Err(_) if is_deleted().await => return Ok(None),
                Err(refusal) => refusal,
            };
            if !matches!(refusal.reason, Reason::NotReady | Reason::Unavailable) || Instant::now() > deadline
            {
                return Err(refusal);
            }
            sleep(CHECK_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        found = reading => found,
        () = deletion => Ok(None),
    }
}

async fn is_deleted(gateway: &Gateway, vhost: &str) -> bool {
    gateway.group_of(vhost).await.is_err_and(|refusal| refusal.reason == Reason::VhostNotFound)
}

fn names_in(replica: &Group, query: &ListQuery) -> Vec<String> {
    let filter = TextFilter::new(&query.name_contains, query.ignore_case);
    let copy = |name: &str| filter.matches(name).then(|| name.to_owned());

    super::read(replica, |state: &VhostState| match (query.kind(), query.declared_only) {
        (Kind::TopicNames, _) => state.topic_names().filter_map(|name| copy(name.as_str())).collect(),
        (_, true) => state.declared_queue_names().filter_map(|name| copy(name.as_str())).collect(),
        (_, false) => state.queue_names().filter_map(|name| copy(name.as_str())).collect(),
    })
}
