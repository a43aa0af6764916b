//! Creates, deletes and describes virtual hosts.
//!
//! Creating or deleting a virtual host takes several operations: one in the system group (group 0) and one on
//! each shard. The virtual host's revision orders concurrent creates and deletes.

use crate::admin::read_system;
use crate::admin::topology::convert::vhost_to_proto;
use crate::admin::topology::merge::page;
use crate::data::gateway::{Gateway, unexpected_answer};
use quorate_machine::{Answer, Op, OpError, ShardOp, System, SystemOp, VhostRestore, VhostView};
use quorate_types::{GroupId, Reason, Refusal, ShardPlace, Shards, VhostId, VhostName};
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
    v1::Vhost { replicas, ..vhost_to_proto(view.name.as_str(), view.id, &view.groups) }
}

pub(crate) async fn fetch_vhosts(
    gateway: &Gateway,
    request: &v1::ListVhostsRequest,
) -> Result<v1::ListVhostsResponse, Refusal> {
    let to_proto = |system: &System, n: &VhostView| v1::Vhost {
        restoring: system.is_restoring(n.id),
        ..view_to_proto(n)
    };
    let list_all = |s: &System| s.vhosts().iter().map(|n| to_proto(s, n)).collect::<Vec<_>>();
    let messages = read_system(gateway, list_all).await?;
    let (vhosts, has_more) = page(messages.into_iter(), |n| &n.name, &request.after, request.limit);
    Ok(v1::ListVhostsResponse { vhosts, has_more })
}

/// Creates a virtual host in group 0, then opens its shards.
pub(crate) async fn create_and_open_vhost(
    gateway: &Gateway,
    vhost: &VhostName,
    shards: u32,
) -> Result<v1::CreateVhostResponse, Refusal> {
    let op = Op::System(SystemOp::CreateVhost {
        vhost: vhost.clone(),
        shards: shards.max(1),
        silent_nodes: gateway.silent_nodes(),
    });
    let deadline = gateway.deadline();
    loop {
        let answer = gateway.call(GroupId::SYSTEM, op.clone(), deadline).await?;
        match open_shards(gateway, answer, deadline).await {
            Ok((id, groups)) => {
                let vhost = Some(vhost_to_proto(vhost.as_str(), id, &groups));
                return Ok(v1::CreateVhostResponse { vhost, ..Default::default() });
            }
            // A concurrent delete closed the shards after this creation. Creating the virtual host again raises its
            // revision, which aborts the delete.
            Err(refusal) if refusal.reason == Reason::VhostChanged && Instant::now() < deadline => {}
            Err(refusal) => return Err(refusal),
        }
    }
}

/// Closes the shards of a virtual host ([`ShardOp::CloseShard`]), so that nothing can be created in them, then deletes it from group 0,
/// unless it was created again in the meantime.
///
/// A delete that stops halfway leaves some or all of the shards closed. Deleting it again completes the delete, and
/// creating it again reopens the shards.
pub(crate) async fn close_and_delete_vhost(gateway: &Gateway, vhost: VhostName) -> Result<(), Refusal> {
    let deadline = gateway.deadline();
    let (view, is_restoring) = gateway.vhost_including_restoring(vhost.as_str()).await?;
    let VhostView { id, revision, .. } = view;
    if is_restoring {
        // The shards need not be closed, because only the restore can write to them.
        let op = Op::System(SystemOp::RestoreVhost(Box::new(VhostRestore::Abort { id })));
        gateway.call(GroupId::SYSTEM, op, deadline).await?;
        return Ok(());
    }
    if vhost.as_str() == VhostName::DEFAULT {
        return Err(OpError::DefaultVhost.into());
    }
    close_shards(gateway, &view, ShardOp::CloseShard { revision }, deadline).await.map_err(|refusal| {
        Refusal::new(refusal.reason, format!("cannot delete virtual host {vhost}: {}", refusal.message))
    })?;
    let op = Op::System(SystemOp::DeleteVhost { vhost, id, revision });
    gateway.call(GroupId::SYSTEM, op, deadline).await?;
    Ok(())
}

/// Closes the shards of a virtual host, so that it can be deleted or replaced by a restore.
///
/// # Errors
/// `VHOST_NOT_EMPTY` if a shard refuses `close`. The shards that were already closed are then reopened.
pub(crate) async fn close_shards(
    gateway: &Gateway,
    view: &VhostView,
    close: ShardOp,
    deadline: Instant,
) -> Result<(), Refusal> {
    for (already_closed, group) in view.groups.iter().enumerate() {
        let closed = gateway.call(*group, close.clone(), deadline).await;
        let Err(refusal) = closed else { continue };
        if already_closed > 0 && refusal.reason == Reason::VhostNotEmpty {
            reopen_shards(gateway, view).await;
        }
        return Err(refusal);
    }
    Ok(())
}

/// Undoes [`close_shards`]. If this fails, the virtual host stays partly closed, as after any interrupted delete.
pub(crate) async fn reopen_shards(gateway: &Gateway, view: &VhostView) {
    let deadline = gateway.deadline();
    let reopen = async {
        let op = Op::System(SystemOp::CancelVhostDeletion { vhost: view.name.clone(), id: view.id });
        open_shards(gateway, gateway.call(GroupId::SYSTEM, op, deadline).await?, deadline).await
    };
    if let Err(refusal) = Box::pin(reopen).await {
        tracing::warn!(vhost = %view.name, %refusal, "a failed delete or restore left the virtual host partly closed: create it again to reopen it");
    }
}

/// Opens the shards of the virtual host that group 0 names in `created`, and assigns each its shard number. The shards may be
/// new, or closed by a delete. Waits until they are serving, because the next call through any node must find them.
/// Returns the virtual host's ID and its groups.
pub(crate) async fn open_shards(
    gateway: &Gateway,
    created: Answer,
    deadline: Instant,
) -> Result<(VhostId, Vec<GroupId>), Refusal> {
    let Answer::VhostCreated { id, groups, revision } = created else {
        return Err(unexpected_answer(&created));
    };
    let shards = u32::try_from(groups.len()).unwrap_or(u32::MAX);
    let shards = Shards::new(shards).map_err(|e| Refusal::new(Reason::NotReady, e.to_string()))?;
    for (shard, group) in shards.numbers().zip(&groups) {
        gateway.wait_serving(*group, deadline).await?;
        let op = Op::Shard(ShardOp::OpenShard { revision, place: ShardPlace { shard, shards } });
        gateway.call(*group, op, deadline).await?;
    }
    Ok((id, groups))
}
