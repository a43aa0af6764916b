//! [`Orders`]: the messages with which a recovery or a rebuild steers the nodes.

use super::Plan;
use crate::cluster::identity::Identity;
use crate::cluster::peer_pool::PeerPool;
use futures::future::join_all;
use quorate_storage::Disk;
use quorate_types::{ClusterId, NodeId, Reason, Refusal, Voter};
use quorate_wire::peer::order_request::Order as Kind;
use quorate_wire::peer::{LastPlanRequest, LastPlanResponse, OrderRequest};
use quorate_wire::{LogLimit, member, voter};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// The time limit of a call. The caller repeats it until a survey shows its effect.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// An instruction to one node. It has no reply.
#[derive(Clone, Debug)]
pub(crate) enum Order {
    /// Halt for a recovery of the cluster with this ID.
    Halt(String),
    /// Store this plan, unless another is stored already.
    Adopt(Box<Plan>),
    /// Ask the other nodes for a rebuild.
    Rebuild,
}

impl Order {
    /// Whether the order tells the node of this identity to halt for a recovery. A late one names a former cluster.
    pub(crate) fn halts(&self, identity: &Identity) -> bool {
        matches!(self, Self::Halt(cluster) if ClusterId::parse(cluster) == identity.cluster)
    }
}

/// Sends orders, and passes those for this node to the task that acts on them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Orders {
    me: Voter,
    disk: Arc<dyn Disk>,
    pool: Arc<PeerPool>,
    inbox: mpsc::Sender<Order>,
    plan_errors: Arc<LogLimit>,
}

impl Orders {
    /// Also returns the orders for this node. One that arrives while another waits there is dropped.
    pub(crate) fn new(me: Voter, disk: Arc<dyn Disk>, pool: Arc<PeerPool>) -> (Self, mpsc::Receiver<Order>) {
        let (inbox, received) = mpsc::channel(1);

        (Self { me, disk, pool, inbox, plan_errors: Arc::new(LogLimit::per_second(1)) }, received)
    }

    /// This node.
    pub(super) fn me(&self) -> NodeId {
        self.me.node
    }

    /// Sends an order to one incarnation of a node, which may be this one. The order can get lost.
    pub(super) async fn send(&self, target: Voter, order: Order) {
        if target == self.me {
            return drop(self.inbox.try_send(order));
        }

        let order = match order {
            Order::Halt(cluster) => Kind::Halt(cluster),
            Order::Adopt(plan) => Kind::Adopt(plan.encode().into()),
            Order::Rebuild => Kind::Rebuild(true),
        };
        let request = OrderRequest { target: Some(member(target)), order: Some(order) };
        drop(timeout(CALL_TIMEOUT, self.pool.client(target.node).order(request)).await);
    }

    /// Answers the call `Order`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the order is malformed, or is for another incarnation. `UPGRADING` if its plan has another format.
    pub(crate) fn receive(&self, request: OrderRequest) -> Result<(), Refusal> {
        let order = match request.order.filter(|_| request.target.as_ref().map(voter) == Some(self.me)) {
            Some(Kind::Halt(cluster)) => Some(Order::Halt(cluster)),
            Some(Kind::Adopt(plan)) => Some(Order::Adopt(Box::new(self.read_plan(&plan)?))),
            Some(Kind::Rebuild(_)) => Some(Order::Rebuild),
            None => None,
        };
        let order = order.ok_or_else(|| Refusal::invalid(format!("this is no order for {}", self.me)))?;

        drop(self.inbox.try_send(order));
        Ok(())
    }

    /// Answers the call `LastPlan`.
    pub(crate) async fn last_plan(&self) -> LastPlanResponse {
        let plan = Plan::read(&*self.disk).await;

        LastPlanResponse { plan: plan.map(|plan| plan.encode()).unwrap_or_default().into() }
    }

    /// The plans that this node and the answering nodes have stored.
    pub(crate) async fn stored_plans(&self) -> Vec<Plan> {
        let fetches = self.pool.dialler().known_nodes().into_iter().map(|node| self.fetch_plan(node));
        let others = join_all(fetches).await;

        others.into_iter().flatten().chain(Plan::read(&*self.disk).await).collect()
    }

    async fn fetch_plan(&self, node: NodeId) -> Option<Plan> {
        let answer = timeout(CALL_TIMEOUT, self.pool.client(node).last_plan(LastPlanRequest {})).await;
        let plan = answer.ok()?.ok()?.into_inner().plan;

        if plan.is_empty() { None } else { self.read_plan(&plan).ok() }
    }

    /// Decodes the plan of another node. Also logs the refusal, because the sender of an order does not wait for a reply.
    fn read_plan(&self, bytes: &[u8]) -> Result<Plan, Refusal> {
        Plan::decode(bytes).map_err(|error| {
            let text = format!(
                "another version of quorate has planned a recovery ({error}): start this node with that version"
            );
            if self.plan_errors.allow().is_some() {
                tracing::error!("{text}");
            }
            Refusal::new(Reason::Upgrading, text)
        })
    }
}
