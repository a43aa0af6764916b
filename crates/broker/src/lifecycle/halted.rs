//! The life of a [halted](crate::cluster::halt) node: it reports its disk, and waits for the event that leads out.

use super::cluster_watch::remaining_peers;
use super::data_directory::begin_move;
use super::failure::{Failure, FailureSignal};
use super::registration::register_request;
use crate::cluster::formation::{PeerCheck, check_peers};
use crate::cluster::halt::{Halt, why_not_serving};
use crate::cluster::identity::{Identity, IdentityError};
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::recovery::{HaltedDisk, Order, Orders, Plan};
use crate::cluster::survey::{NodeReport, Surveyor};
use crate::config::Config;
use crate::environment::Environment;
use quorate_machine::NodeRecord;
use quorate_storage::{OpenError, Storage, mark_damaged};
use quorate_types::{Incarnation, simulation};
use quorate_wire::LogLimit;
use quorate_wire::peer::RegisterRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

/// The pause between two rounds of questions to the other nodes.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node asks for a rebuild that an operator has ordered. The groups that it led need a few seconds for their elections.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of one request for a rebuild. A node that takes longer currently has no majority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that runs no group.
pub(super) struct HaltedNode {
    pub(super) cause: Halt,
    pub(super) config: Config,
    pub(super) environment: Environment,
    pub(super) identity: Identity,
    pub(super) me: NodeRecord,
    pub(super) pool: Arc<PeerPool>,
    pub(super) surveyor: Surveyor,
    pub(super) orders: Orders,
    pub(super) failure: FailureSignal,
}

/// How a halt ends. The node restarts in each case.
enum Exit {
    /// The node halts for another cause.
    Halt(Halt),
    /// The node serves again, for this reason.
    Serve(&'static str),
}

impl HaltedNode {
    /// The report of a halted node that has not read its disk yet.
    pub(super) fn unfinished_report(identity: &Identity, cause: Halt) -> NodeReport {
        NodeReport { halt: Some(cause), is_starting: true, ..NodeReport::of(identity) }
    }

    /// Runs until the node must restart. `storage` is `None` if only a salvage can open the log.
    pub(super) async fn run(self, storage: Option<Storage>, mut inbox: mpsc::Receiver<Order>) {
        tracing::error!("{}", why_not_serving(Some(self.cause)));

        let exit = if self.cause == Halt::Recovery {
            self.take_part_in_recovery(storage, &mut inbox).await
        } else {
            let report = async {
                let disk = self.inspect(storage).await;
                self.publish_report(disk.as_ref());
                std::future::pending().await
            };
            tokio::select! {
                biased;
                exit = self.wait_for_remedy(&mut inbox) => exit,
                never = report => never,
            }
        };

        match exit {
            Ok(Exit::Halt(cause)) => self.failure.halt(cause).await,
            Ok(Exit::Serve(reason)) => self.failure.fail(Failure::Restart(reason)),
            Err(error) => self.failure.fail(Failure::Start(error.to_string())),
        }
    }

    /// `None` if the disk is unreadable even for a salvage. The node then reports no replica.
    async fn inspect(&self, storage: Option<Storage>) -> Option<HaltedDisk> {
        let log_error =
            |error: &dyn std::error::Error| tracing::error!(%error, "the data of this node is unreadable");
        let Environment { disk, store, .. } = &self.environment;

        let inspected = match storage {
            Some(storage) => HaltedDisk::inspect(storage, None).await,
            None => {
                let salvaged = Storage::salvage(Arc::clone(disk), Arc::clone(store)).await;
                if let Err(OpenError::Newer(error)) = salvaged {
                    return self.stop_for_newer_data(error.to_string()).await;
                }
                let (storage, discarded) = salvaged.inspect_err(|error| log_error(error)).ok()?;
                HaltedDisk::inspect(storage, Some(discarded)).await
            }
        };

        match inspected {
            Err(error) if error.needs_newer_binary() => self.stop_for_newer_data(error.to_string()).await,
            inspected => inspected.inspect_err(|error| log_error(error)).ok(),
        }
    }

    /// Stops the node and never returns. A report without replicas would make a recovery count the data as lost.
    async fn stop_for_newer_data<T>(&self, reason: String) -> T {
        self.failure.fail(Failure::Start(reason));
        std::future::pending().await
    }

    fn publish_report(&self, disk: Option<&HaltedDisk>) {
        let bare = NodeReport { halt: Some(self.cause), ..NodeReport::of(&self.identity) };
        let report = match disk {
            Some(disk) => disk.describe(bare),
            None => bare,
        };

        self.surveyor.set_source(Arc::new(report));
    }

    async fn take_part_in_recovery(
        &self,
        storage: Option<Storage>,
        inbox: &mut mpsc::Receiver<Order>,
    ) -> Result<Exit, IdentityError> {
        let disk = &*self.environment.disk;
        let replicas = self.inspect(storage).await;

        let plan = match Plan::read(disk).await.filter(|plan| plan.is_pending_for(&self.identity)) {
            Some(stored) => {
                simulation::reached("recovery finished after a restart");
                stored
            }
            None => {
                self.publish_report(replicas.as_ref());
                self.wait_for_plan(inbox).await
            }
        };
        let Some(replicas) = replicas.filter(|_| plan.is_pending_for(&self.identity)) else {
            return Ok(Exit::Halt(Halt::LeftBehind));
        };

        // No other plan may count on this node from now on.
        self.surveyor.set_source(Arc::new(Self::unfinished_report(&self.identity, self.cause)));
        plan.store(disk).await?;

        tracing::warn!(from = %plan.from, to = %plan.to.cluster, lost = ?plan.lost, "applying the plan of a recovery");
        if plan.rebuilt.contains(&self.identity.node) {
            mark_damaged(disk, "a recovery has found a replica that is damaged or differs").await?;
        } else {
            replicas.apply(&plan, self.identity.voter(), self.environment.clock.now()).await?;
        }

        // The stored plan keeps the node halted until it has the new ID.
        Halt::clear(disk).await?;
        let mut identity = self.identity.clone();
        identity.switch_to(&plan.to);
        identity.nodes.retain(|record| !plan.lost.contains(&record.node));
        identity.removed_nodes.retain(|node| plan.survivors.iter().all(|voter| voter.node != *node));
        identity.removed_nodes.extend(&plan.lost);
        identity.save(disk).await?;
        Ok(Exit::Serve("it has applied the plan of a recovery"))
    }

    /// Returns the first plan that ends this node's cluster, whether it includes the node or not.
    async fn wait_for_plan(&self, inbox: &mut mpsc::Receiver<Order>) -> Plan {
        let ends_cluster =
            |plan: &Plan| self.identity.cluster.is_some_and(|own| plan.to.former.contains(&own));

        loop {
            // A plan that a node has stored comes before one that is only proposed.
            let order = timeout(RETRY_INTERVAL, inbox.recv()).await.ok().flatten();
            let stored = self.orders.stored_plans().await.into_iter().filter(ends_cluster);
            if let Some(plan) = stored.max_by_key(|plan| plan.to.former.len()) {
                return plan;
            }

            if let Some(Order::Adopt(plan)) = order
                && plan.is_pending_for(&self.identity)
            {
                return *plan;
            }
        }
    }

    async fn wait_for_remedy(&self, inbox: &mut mpsc::Receiver<Order>) -> Result<Exit, IdentityError> {
        let mut asks_until = (self.cause == Halt::Rebuild).then(|| Instant::now() + REBUILD_TIMEOUT);
        let warnings = LogLimit::per_second(1);

        loop {
            let is_ordered = asks_until.is_some_and(|deadline| Instant::now() < deadline);
            if is_ordered || self.cause == Halt::Damaged {
                match self.ask_for_rebuild().await {
                    Ok(next) => {
                        begin_move(&self.identity, next, &*self.environment.disk).await?;
                        return Ok(Exit::Serve("the other nodes have agreed to rebuild it"));
                    }
                    Err(reason) if warnings.allow().is_some() => tracing::info!(reason, "not rebuilt yet"),
                    Err(_) => {}
                }
            } else if let Some(reason) = self.reason_to_resume().await {
                Halt::clear(&*self.environment.disk).await?;
                return Ok(Exit::Serve(reason));
            }

            match timeout(RETRY_INTERVAL, inbox.recv()).await.ok().flatten() {
                Some(order) if order.halts(&self.identity) => return Ok(Exit::Halt(Halt::Recovery)),
                Some(Order::Rebuild) if !is_ordered => asks_until = Some(Instant::now() + REBUILD_TIMEOUT),
                _ => {}
            }
        }
    }

    async fn reason_to_resume(&self) -> Option<&'static str> {
        match self.cause {
            Halt::Rebuild => Some("the other nodes have not agreed to rebuild it"),
            Halt::Foreign => {
                let peers = remaining_peers(&self.config, &self.identity, None);
                let check = check_peers(&self.identity, peers, &self.pool).await;
                (!matches!(check, PeerCheck::Foreign { .. }))
                    .then_some("no peer belongs to another cluster now")
            }
            _ => None,
        }
    }

    /// Registers a new incarnation, and returns its identity once group 0 has committed it. That proves that a majority works
    /// without this node.
    ///
    /// # Errors
    /// The reason why the cluster does not rebuild the node now.
    async fn ask_for_rebuild(&self) -> Result<Identity, String> {
        let incarnation = Incarnation::new(self.environment.entropy.next_u64());
        let mut next = Identity { incarnation, ..self.identity.clone() };
        let successor = self.pool.dialler().successor().borrow().clone();
        if let Some(successor) = successor {
            next.switch_to(&successor);
        }

        let cluster = next.cluster.ok_or("the node has no cluster")?;
        let request = RegisterRequest {
            rebuild: true,
            standby: self.config.standby,
            ..register_request(cluster, &NodeRecord { incarnation, ..self.me.clone() }, &self.config.zone)
        };

        let mut reason = "no other node answers".to_owned();
        for node in self.pool.dialler().known_nodes() {
            match timeout(REQUEST_TIMEOUT, self.pool.client(node).register(request.clone())).await {
                Ok(Ok(_)) => return Ok(next),
                Ok(Err(status)) => {
                    reason = format!("node {node} answered: {}", quorate_wire::refusal_of(&status))
                }
                Err(_) => {}
            }
        }
        Err(reason)
    }
}
