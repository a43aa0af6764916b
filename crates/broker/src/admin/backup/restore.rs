//! `quorate.v1.Backup`: restores a virtual host from the backups of its shards.
//!
//! `BeginRestore` creates the virtual host in a state in which clients cannot use it. `RestorePart` writes one
//! part. `EndRestore` checks that all shards are complete and opens the virtual host. All calls of one restore
//! carry the same *token*.

use crate::admin::backup::parts::{hash_to_proto, invalid_restore, parse_part, parse_restore_token};
use crate::admin::links;
use crate::admin::topology::vhosts::{close_shards, open_shards, reopen_shards};
use crate::auth::Caller;
use crate::data::forwarder::{Numbering, Operation};
use crate::data::gateway::{Gateway, VhostShards, unexpected_answer};
use quorate_machine::{Answer, Op, Restore, RestoreStep, ShardOp, SystemOp, VhostRestore, VhostView};
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::peer::query_request::Target;
use quorate_wire::{self as wire, v1};

pub(crate) async fn begin_restore(
    gateway: &Gateway,
    request: &v1::BeginRestoreRequest,
) -> Result<v1::BeginRestoreResponse, Refusal> {
    if request.dry_run {
        return close_existing_vhost(gateway, request).await.map(|_| v1::BeginRestoreResponse {});
    }

    let vhost = wire::vhost(&request.vhost)?;
    let token = parse_restore_token(&request.token)?;
    let deadline = gateway.deadline();
    let closed_view = close_existing_vhost(gateway, request).await?;
    let replaces = closed_view.as_ref().map(|view| (view.id, view.revision));
    let begin = VhostRestore::Begin {
        vhost,
        shards: request.shards,
        token,
        replaces,
        silent_nodes: gateway.silent_nodes(),
    };
    let begun = vhost_step(gateway, begin).await;
    // The existing virtual host is not replaced if the backup has a wrong number of shards, so it must stay usable.
    if let (Some(view), Err(refusal)) = (&closed_view, &begun)
        && refusal.reason == Reason::InvalidArgument
    {
        reopen_shards(gateway, view).await;
    }
    open_shards(gateway, begun?, deadline).await?;
    Ok(v1::BeginRestoreResponse {})
}

pub(crate) async fn restore_part(
    gateway: &Gateway,
    caller: &Caller,
    request: v1::RestorePartRequest,
) -> Result<v1::RestorePartResponse, Refusal> {
    let token = parse_restore_token(&request.token)?;
    let (step, payload) = parse_part(request.part.ok_or_else(|| invalid_restore("the part is missing"))?)?;
    let (view, is_restoring) = gateway.vhost_including_restoring(&request.vhost).await?;
    if !is_restoring {
        let text = format!("virtual host {} is not being restored", request.vhost);
        return Err(Refusal::new(Reason::VhostExists, text));
    }
    let group = VhostShards::from_view(view)?.by_number(request.shard)?.group;
    if matches!(step, RestoreStep::Blocks(_)) {
        gateway.pressure().check(group)?;
    }

    let restore = Restore { token, number: request.part_number, step };
    restore.links().try_for_each(|link| links::check_may_restore(gateway, caller, &link))?;

    let op = Op::Shard(ShardOp::Restore(Box::new(restore)));
    let operation = Operation::new(Numbering::Gateway, op, payload);
    let answer = gateway.serving_group(group)?.forwarder.call(operation, gateway.deadline()).await?.reply?;
    let Answer::Restored { hash, .. } = answer else { return Err(unexpected_answer(&answer)) };
    Ok(v1::RestorePartResponse { content_hash: hash_to_proto(hash) })
}

pub(crate) async fn end_restore(
    gateway: &Gateway,
    request: &v1::EndRestoreRequest,
) -> Result<v1::EndRestoreResponse, Refusal> {
    let token = parse_restore_token(&request.token)?;
    // An earlier attempt may already have opened the virtual host.
    let (view, is_restoring) = gateway.vhost_including_restoring(&request.vhost).await?;
    let (id, shards) = (view.id, VhostShards::from_view(view)?);
    let mut content_hashes = Vec::new();
    for location in shards.all() {
        let target = Target::Restore(request.token.clone());
        let response = gateway.query(location.group, target, gateway.deadline()).await?;
        content_hashes.push(response.content_hash.ok_or_else(|| {
            let text = format!(
                "shard {} is incomplete or belongs to another restore: send all of its parts first",
                location.place.shard
            );
            Refusal::invalid(text)
        })?);
    }
    for location in shards.all().filter(|_| is_restoring) {
        // The backup has paused the links.
        let op = ShardOp::BeginTimeline { at: gateway.leader_clock().wall(), is_copy: false };
        gateway.call(location.group, op, gateway.deadline()).await?;
    }
    vhost_step(gateway, VhostRestore::Open { id, token }).await?;
    Ok(v1::EndRestoreResponse { content_hashes })
}

/// If the virtual host already exists, closes its shards , which succeeds only if they are unused.
/// Returns the closed virtual host, or `None` if it does not exist or is already being restored.
async fn close_existing_vhost(
    gateway: &Gateway,
    request: &v1::BeginRestoreRequest,
) -> Result<Option<VhostView>, Refusal> {
    let vhost = &request.vhost;
    let (view, is_restoring) = match gateway.vhost_including_restoring(vhost).await {
        Err(refusal) if refusal.reason == Reason::VhostNotFound => return Ok(None),
        result => result?,
    };
    if is_restoring {
        return Ok(None);
    }

    let close = ShardOp::CloseForRestore { revision: view.revision, dry_run: request.dry_run };
    close_shards(gateway, &view, close, gateway.deadline()).await.map_err(|refusal| {
        Refusal::new(refusal.reason, format!("virtual host {vhost} already exists: {}", refusal.message))
    })?;
    Ok(Some(view))
}

async fn vhost_step(gateway: &Gateway, step: VhostRestore) -> Result<Answer, Refusal> {
    gateway.call(GroupId::SYSTEM, SystemOp::RestoreVhost(Box::new(step)), gateway.deadline()).await
}
