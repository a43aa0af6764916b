//! Creates, deletes and describes virtual hosts.
//!
//! Creating or deleting a virtual host takes two operations: one in the system group (group 0) and one in its own
//! group. The virtual host's revision orders concurrent creates and deletes.

use crate::admin::read_system;
use crate::admin::topology::convert::vhost_to_proto;
use crate::admin::topology::paging::page;
use crate::data::gateway::{Gateway, unexpected_answer};
use quorate_auth::Caller;
use quorate_auth::Requirement::AnyInVhost;
use quorate_machine::{Answer, Op, OpError, System, SystemOp, VhostOp, VhostRestore, VhostView};
use quorate_types::{GroupId, Reason, Refusal, VhostId, VhostName};
use quorate_wire::v1;
use tokio::time::Instant;

pub(crate) async fn fetch_vhost(
    gateway: &Gateway,
    request: &v1::DescribeVhostRequest,
) -> Result<v1::DescribeVhostResponse, Refusal> {
    let view = gateway.vhost(&request.vhost).await?;
    Ok(v1::DescribeVhostResponse { vhost: Some(view_to_proto(&view)) })
}

fn view_to_proto(view: &VhostView) -> v1::Vhost {
    let replicas = view.replicas.map_or(0, |count| count.get().into());
    v1::Vhost { replicas, ..vhost_to_proto(view.name.as_str(), view.id, view.group) }
}

pub(crate) async fn fetch_vhosts(
    gateway: &Gateway,
    request: &v1::ListVhostsRequest,
    caller: Caller,
) -> Result<v1::ListVhostsResponse, Refusal> {
    let to_proto = |system: &System, n: &VhostView| v1::Vhost {
        restoring: system.is_restoring(n.id),
        ..view_to_proto(n)
    };
    let list_all = |s: &System| s.vhosts().iter().map(|n| to_proto(s, n)).collect::<Vec<_>>();
    let mut messages = read_system(gateway, list_all).await?;
    messages.retain(|vhost| caller.may(AnyInVhost(&vhost.name)));

    let (vhosts, has_more) = page(messages.into_iter(), |n| &n.name, &request.after, request.limit);
    Ok(v1::ListVhostsResponse { vhosts, has_more })
}

/// A request to create a virtual host, which has more to do before the virtual host is complete.
///
/// It leaves the virtual host one revision behind group 0 until [`Self::finish`]. The status reports that, and the next request
/// that finishes ends it.
pub(crate) struct Creation {
    pub(crate) id: VhostId,
    pub(crate) group: GroupId,
    revision: u64,
}

impl Creation {
    /// Creates the virtual host unless it exists, and makes it usable.
    pub(crate) async fn begin(gateway: &Gateway, vhost: &VhostName) -> Result<Self, Refusal> {
        Self::create(gateway, vhost, |revision| revision - 1).await
    }

    /// # Errors
    /// A retryable refusal, also if a delete has closed the virtual host in the meantime.
    pub(crate) async fn finish(&self, gateway: &Gateway) -> Result<(), Refusal> {
        gateway
            .call(self.group, VhostOp::Open { revision: self.revision }, gateway.deadline())
            .await
            .map(drop)
    }

    /// Creates a virtual host in group 0, then opens it. `open_at` receives the new revision.
    async fn create(gateway: &Gateway, vhost: &VhostName, open_at: fn(u64) -> u64) -> Result<Self, Refusal> {
        let op =
            Op::System(SystemOp::CreateVhost { vhost: vhost.clone(), silent_nodes: gateway.silent_nodes() });
        let deadline = gateway.deadline();

        loop {
            let created = Self::of(&gateway.call(GroupId::SYSTEM, op.clone(), deadline).await?)?;
            match created.open(gateway, open_at(created.revision), deadline).await {
                // A concurrent delete closed the virtual host after this creation. Creating it again raises its
                // revision, which aborts the delete.
                Err(refusal) if refusal.reason == Reason::VhostChanged && Instant::now() < deadline => {}
                Err(refusal) => return Err(refusal),
                Ok(()) => return gateway.create_standard_exchanges(created.group).await.map(|()| created),
            }
        }
    }

    fn of(answer: &Answer) -> Result<Self, Refusal> {
        match *answer {
            Answer::VhostCreated { id, group, revision } => Ok(Self { id, group, revision }),
            _ => Err(unexpected_answer(answer)),
        }
    }

    /// Waits until the group is serving, because the next call through any node must find it.
    async fn open(&self, gateway: &Gateway, revision: u64, deadline: Instant) -> Result<(), Refusal> {
        gateway.wait_serving(self.group, deadline).await?;
        gateway.call(self.group, VhostOp::Open { revision }, deadline).await.map(drop)
    }
}

/// Creates a virtual host that needs nothing else. The call continues if its future is dropped, so that it leaves no unfinished work.
pub(crate) async fn create_and_open_vhost(gateway: &Gateway, vhost: &VhostName) -> Result<Creation, Refusal> {
    let gateway = gateway.clone();
    let vhost = vhost.clone();
    let create = tokio::spawn(async move { Creation::create(&gateway, &vhost, |revision| revision).await });

    create.await.map_err(|_| Refusal::new(Reason::Unavailable, "the node is stopping"))?
}

/// Closes a virtual host ([`VhostOp::Close`]), so that nothing can be created in it, then deletes it from group 0,
/// unless it was created again in the meantime.
///
/// A delete that stops halfway leaves the virtual host closed. Deleting it again completes the delete, and
/// creating it again reopens it.
pub(crate) async fn close_and_delete_vhost(gateway: &Gateway, vhost: VhostName) -> Result<(), Refusal> {
    let deadline = gateway.deadline();
    let (view, is_restoring) = gateway.vhost_including_restoring(vhost.as_str()).await?;
    let VhostView { id, group, revision, .. } = view;
    if is_restoring {
        // The virtual host need not be closed, because only the restore can write to it.
        let op = Op::System(SystemOp::RestoreVhost(Box::new(VhostRestore::Abort { id })));
        gateway.call(GroupId::SYSTEM, op, deadline).await?;
        return Ok(());
    }
    if vhost.as_str() == VhostName::DEFAULT {
        return Err(OpError::DefaultVhost.into());
    }
    gateway.call(group, VhostOp::Close { revision }, deadline).await.map_err(|refusal| {
        Refusal::new(refusal.reason, format!("cannot delete virtual host {vhost}: {}", refusal.message))
    })?;
    let op = Op::System(SystemOp::DeleteVhost { vhost, id, revision });
    gateway.call(GroupId::SYSTEM, op, deadline).await?;
    Ok(())
}

/// Opens the virtual host that group 0 names in `created`. It may be new, or closed by a delete.
pub(crate) async fn open_vhost(
    gateway: &Gateway,
    created: &Answer,
    deadline: Instant,
) -> Result<(), Refusal> {
    let created = Creation::of(created)?;

    created.open(gateway, created.revision, deadline).await
}
