//! Creates, deletes and describes namespaces.
//!
//! Creating or deleting a namespace takes several operations: one in the system group (group 0) and one on
//! each shard. The namespace's revision orders concurrent creates and deletes.

use crate::admin::read_system;
use crate::admin::topology::convert::namespace_to_proto;
use crate::admin::topology::merge::page;
use crate::data::gateway::{Gateway, unexpected_answer};
use quorate_machine::{Answer, NamespaceRestore, NamespaceView, Op, OpError, ShardOp, System, SystemOp};
use quorate_types::{GroupId, NamespaceId, NamespaceName, Reason, Refusal, ShardPlace, Shards};
use quorate_wire::{self as wire, v1};
use tokio::time::Instant;

pub(crate) async fn fetch_namespace(
    gateway: &Gateway,
    request: &v1::DescribeNamespaceRequest,
) -> Result<v1::DescribeNamespaceResponse, Refusal> {
    let view = gateway.namespace(&request.namespace).await?;
    Ok(v1::DescribeNamespaceResponse { namespace: Some(view_to_proto(&view)) })
}

fn view_to_proto(view: &NamespaceView) -> v1::Namespace {
    let replicas = view.replicas.map_or(0, |count| count.get().into());
    v1::Namespace { replicas, ..namespace_to_proto(view.name.as_str(), view.id, &view.groups) }
}

pub(crate) async fn fetch_namespaces(
    gateway: &Gateway,
    request: &v1::ListNamespacesRequest,
) -> Result<v1::ListNamespacesResponse, Refusal> {
    let to_proto = |system: &System, n: &NamespaceView| v1::Namespace {
        restoring: system.is_restoring(n.id),
        ..view_to_proto(n)
    };
    let list_all = |s: &System| s.namespaces().iter().map(|n| to_proto(s, n)).collect::<Vec<_>>();
    let messages = read_system(gateway, list_all).await?;
    let (namespaces, has_more) = page(messages.into_iter(), |n| &n.name, &request.after, request.limit);
    Ok(v1::ListNamespacesResponse { namespaces, has_more })
}

/// Creates a namespace in group 0, then opens its shards.
pub(crate) async fn create_and_open_namespace(
    gateway: &Gateway,
    request: &v1::CreateNamespaceRequest,
) -> Result<v1::CreateNamespaceResponse, Refusal> {
    let namespace = wire::namespace(&request.namespace)?;
    let op =
        Op::System(SystemOp::CreateNamespace { namespace: namespace.clone(), shards: request.shards.max(1) });
    let deadline = gateway.deadline();
    loop {
        let answer = gateway.call(GroupId::SYSTEM, op.clone(), deadline).await?;
        match open_shards(gateway, answer, deadline).await {
            Ok((id, groups)) => {
                let namespace = Some(namespace_to_proto(namespace.as_str(), id, &groups));
                return Ok(v1::CreateNamespaceResponse { namespace });
            }
            // A concurrent delete closed the shards after this creation. Creating the namespace again raises its
            // revision, which aborts the delete.
            Err(refusal) if refusal.reason == Reason::NamespaceChanged && Instant::now() < deadline => {}
            Err(refusal) => return Err(refusal),
        }
    }
}

/// Closes the shards of a namespace ([`ShardOp::CloseShard`]), so that nothing can be created in them, then deletes it from group 0,
/// unless it was created again in the meantime.
///
/// A delete that stops halfway leaves some or all of the shards closed. Deleting it again completes the delete, and
/// creating it again reopens the shards.
pub(crate) async fn close_and_delete_namespace(
    gateway: &Gateway,
    request: &v1::DeleteNamespaceRequest,
) -> Result<v1::DeleteNamespaceResponse, Refusal> {
    let namespace = wire::namespace(&request.namespace)?;
    let deadline = gateway.deadline();
    let (view, is_restoring) = gateway.namespace_including_restoring(&request.namespace).await?;
    let NamespaceView { id, revision, .. } = view;
    if is_restoring {
        // The shards need not be closed, because only the restore can write to them.
        let op = Op::System(SystemOp::RestoreNamespace(Box::new(NamespaceRestore::Abort { id })));
        gateway.call(GroupId::SYSTEM, op, deadline).await?;
        return Ok(v1::DeleteNamespaceResponse {});
    }
    if namespace.as_str() == NamespaceName::DEFAULT {
        return Err(OpError::DefaultNamespace.into());
    }
    close_shards(gateway, &view, ShardOp::CloseShard { revision }, deadline).await.map_err(|refusal| {
        Refusal::new(refusal.reason, format!("cannot delete namespace {namespace}: {}", refusal.message))
    })?;
    let op = Op::System(SystemOp::DeleteNamespace { namespace, id, revision });
    gateway.call(GroupId::SYSTEM, op, deadline).await?;
    Ok(v1::DeleteNamespaceResponse {})
}

/// Closes the shards of a namespace, so that it can be deleted or replaced by a restore.
///
/// # Errors
/// `NAMESPACE_NOT_EMPTY` if a shard refuses `close`. The shards that were already closed are then reopened.
pub(crate) async fn close_shards(
    gateway: &Gateway,
    view: &NamespaceView,
    close: ShardOp,
    deadline: Instant,
) -> Result<(), Refusal> {
    for (already_closed, group) in view.groups.iter().enumerate() {
        let closed = gateway.call(*group, close.clone(), deadline).await;
        let Err(refusal) = closed else { continue };
        if already_closed > 0 && refusal.reason == Reason::NamespaceNotEmpty {
            reopen_shards(gateway, view).await;
        }
        return Err(refusal);
    }
    Ok(())
}

/// Undoes [`close_shards`]. If this fails, the namespace stays partly closed, as after any interrupted delete.
pub(crate) async fn reopen_shards(gateway: &Gateway, view: &NamespaceView) {
    let deadline = gateway.deadline();
    let reopen = async {
        let op = Op::System(SystemOp::CancelNamespaceDeletion { namespace: view.name.clone(), id: view.id });
        open_shards(gateway, gateway.call(GroupId::SYSTEM, op, deadline).await?, deadline).await
    };
    if let Err(refusal) = Box::pin(reopen).await {
        tracing::warn!(namespace = %view.name, %refusal, "a failed delete or restore left the namespace partly closed: create it again to reopen it");
    }
}

/// Opens the shards of the namespace that group 0 names in `created`, and assigns each its shard number. The shards may be
/// new, or closed by a delete. Waits until they are serving, because the next call through any node must find them.
/// Returns the namespace's ID and its groups.
pub(crate) async fn open_shards(
    gateway: &Gateway,
    created: Answer,
    deadline: Instant,
) -> Result<(NamespaceId, Vec<GroupId>), Refusal> {
    let Answer::NamespaceCreated { id, groups, revision } = created else {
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
