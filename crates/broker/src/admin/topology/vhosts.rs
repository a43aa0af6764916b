//! Creates, deletes and describes virtual hosts.
//!
//! Creating or deleting a virtual host takes two operations: one in the system group (group 0) and one in its own
//! group. The virtual host's revision orders concurrent creates and deletes.

use crate::admin::read_system;
use crate::admin::topology::convert::vhost_to_proto;
use crate::admin::topology::paging::page;
use crate::data::gateway::{Gateway, unexpected_answer};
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

/// Creates a virtual host in group 0, then opens it.
pub(crate) async fn create_and_open_vhost(
    gateway: &Gateway,
    vhost: &VhostName,
) -> Result<v1::CreateVhostResponse, Refusal> {
    let op = Op::System(SystemOp::CreateVhost { vhost: vhost.clone(), silent_nodes: gateway.silent_nodes() });
    let deadline = gateway.deadline();
    loop {
        let answer = gateway.call(GroupId::SYSTEM, op.clone(), deadline).await?;
        match open_vhost(gateway, answer, deadline).await {
            Ok((id, group)) => {
                let vhost = Some(vhost_to_proto(vhost.as_str(), id, group));
                return Ok(v1::CreateVhostResponse { vhost, ..Default::default() });
            }
            // A concurrent delete closed the virtual host after this creation. Creating it again raises its
            // revision, which aborts the delete.
            Err(refusal) if refusal.reason == Reason::VhostChanged && Instant::now() < deadline => {}
            Err(refusal) => return Err(refusal),
        }
    }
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

/// Opens the virtual host that group 0 names in `created`. It may be new, or closed by a delete. Waits until its group is
/// serving, because the next call through any node must find it. Returns the virtual host's ID and its group.
pub(crate) async fn open_vhost(
    gateway: &Gateway,
    created: Answer,
    deadline: Instant,
) -> Result<(VhostId, GroupId), Refusal> {
    let Answer::VhostCreated { id, group, revision } = created else {
        return Err(unexpected_answer(&created));
    };

    gateway.wait_serving(group, deadline).await?;
    gateway.call(group, VhostOp::Open { revision }, deadline).await?;
    Ok((id, group))
}
