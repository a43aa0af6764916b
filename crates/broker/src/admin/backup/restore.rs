//! `quorate.v1.Backup`: restores a virtual host from its backup.
//!
//! `BeginRestore` creates the virtual host in a state in which clients cannot use it. `RestorePart` writes one
//! part. `EndRestore` checks that the backup is complete and opens the virtual host. All calls of one restore
//! carry the same *token*. A repetition with that token continues the restore, and another token replaces it.

use crate::admin::backup::parts::{hash_to_proto, invalid_restore, parse_part, parse_restore_token};
use crate::admin::topology::vhosts::open_vhost;
use crate::admin::{links, read_system};
use crate::data::forwarder::{Numbering, Operation};
use crate::data::gateway::{Gateway, unexpected_answer};
use crate::limits::pressure::Pressure;
use crate::vhost::links::LinkServices;
use bytes::Bytes;
use quorate_auth::Caller;
use quorate_machine::{
    Answer, Op, Restore, RestoreStep, RestoreToken, SystemOp, VhostOp, VhostRestore, VhostView,
};
use quorate_types::{GroupId, Millis, Reason, Refusal, VhostName};
use quorate_wire::v1::backup_part::Part;
use quorate_wire::{self as wire, v1};

pub(crate) async fn begin_restore(
    gateway: &Gateway,
    request: &v1::BeginRestoreRequest,
) -> Result<v1::BeginRestoreResponse, Refusal> {
    gateway.check_backup_version(request.machine_version).await?;
    if request.dry_run {
        return close_existing_vhost(gateway, request).await.map(|_| v1::BeginRestoreResponse::default());
    }

    let vhost = wire::vhost(&request.vhost)?;
    let token = parse_restore_token(&request.token)?;
    if request.keep_if_opened && was_opened_by(gateway, &vhost, token).await? {
        return Ok(v1::BeginRestoreResponse { is_kept: true });
    }

    let abandoned = abort_other_restore(gateway, &vhost, token).await?;
    let deadline = gateway.deadline();

    let replaces = close_existing_vhost(gateway, request).await?.map(|view| (view.id, view.revision));
    let begin =
        VhostRestore::Begin { vhost: vhost.clone(), token, replaces, silent_nodes: gateway.silent_nodes() };
    let begun = vhost_step(gateway, begin).await?;

    // The abandoned restore had inherited this count from the virtual host that it replaced.
    if let Some(count) = abandoned.and_then(|view| view.replicas) {
        let op = SystemOp::SetReplicas { vhost: Some(vhost), count: Some(count) };
        gateway.call(GroupId::SYSTEM, op, deadline).await?;
    }

    open_vhost(gateway, &begun, deadline).await?;
    Ok(v1::BeginRestoreResponse::default())
}

/// Deletes a virtual host that is being restored with this token.
///
/// # Errors
/// `VHOST_EXISTS` if it is open, or belongs to another restore.
pub(crate) async fn abort_restore(gateway: &Gateway, vhost: &str, token: &[u8]) -> Result<(), Refusal> {
    let token = parse_restore_token(token)?;
    let (VhostView { id, .. }, _) = gateway.vhost_including_restoring(vhost).await?;

    if read_system(gateway, |system| system.restores().get(&id) != Some(&token)).await? {
        return Err(Refusal::new(
            Reason::VhostExists,
            format!("virtual host {vhost} does not belong to this restore"),
        ));
    }
    vhost_step(gateway, VhostRestore::Abort { id }).await.map(drop)
}

pub(crate) async fn restore_part(
    gateway: &Gateway,
    pressure: &Pressure,
    services: &LinkServices,
    caller: &Caller,
    request: v1::RestorePartRequest,
) -> Result<v1::RestorePartResponse, Refusal> {
    let token = parse_restore_token(&request.token)?;
    let part = request.part.ok_or_else(|| invalid_restore("the part is missing"))?;
    if let Some(Part::Header(header)) = &part.part {
        gateway.check_backup_version(header.machine_version).await?;
    }

    let (step, payload) = parse_part(part)?;
    let (view, is_restoring) = gateway.vhost_including_restoring(&request.vhost).await?;
    if !is_restoring {
        let text = format!("virtual host {} is not being restored", request.vhost);
        return Err(Refusal::new(Reason::VhostExists, text));
    }
    let group = view.group;
    if matches!(step, RestoreStep::Blocks(_)) {
        pressure.check(group)?;
    }

    let restore = Restore { token, number: request.part_number, step };
    restore.links().try_for_each(|link| links::check_may_restore(services, caller, &link))?;

    let op = Op::Vhost(VhostOp::Restore(Box::new(restore)));
    let local_group = gateway.serving_group(group)?;
    gateway.wait_for_raise(&op, &local_group, gateway.deadline()).await?;

    let operation = Operation::new(Numbering::Gateway, op, payload);
    let answer = local_group.forwarder.call(operation, gateway.deadline()).await?.reply?;
    let Answer::Restored { hash, .. } = answer else { return Err(unexpected_answer(&answer)) };
    Ok(v1::RestorePartResponse { content_hash: hash_to_proto(hash) })
}

pub(crate) async fn end_restore(
    gateway: &Gateway,
    request: &v1::EndRestoreRequest,
    now: Millis,
) -> Result<v1::EndRestoreResponse, Refusal> {
    let token = parse_restore_token(&request.token)?;
    // An earlier attempt may already have opened the virtual host.
    let (view, is_restoring) = gateway.vhost_including_restoring(&request.vhost).await?;
    let VhostView { id, group, .. } = view;

    let content_hash = restored_hash(gateway, group, token).await?.ok_or_else(|| {
        Refusal::invalid(format!(
            "virtual host {} is incomplete or belongs to another restore: send all of its parts first",
            view.name
        ))
    })?;

    if is_restoring {
        // The backup has paused the links.
        let op = VhostOp::BeginTimeline { at: now };
        gateway.call(group, op, gateway.deadline()).await?;
    }
    vhost_step(gateway, VhostRestore::Open { id, token }).await?;
    Ok(v1::EndRestoreResponse { content_hash })
}

/// Whether the restore with this token was interrupted after it had opened the virtual host, and before it had opened all others.
async fn was_opened_by(gateway: &Gateway, vhost: &VhostName, token: RestoreToken) -> Result<bool, Refusal> {
    let open = read_system(gateway, |system| {
        let is_unfinished = system.restores().values().any(|other| *other == token);
        system.vhost(vhost).filter(|view| is_unfinished && !system.is_restoring(view.id))
    });
    let Some(view) = open.await? else { return Ok(false) };

    Ok(restored_hash(gateway, view.group, token).await?.is_some())
}

/// The hash of the content, once the restore with this token has written all of its parts.
async fn restored_hash(
    gateway: &Gateway,
    group: GroupId,
    token: RestoreToken,
) -> Result<Option<Bytes>, Refusal> {
    let replica = gateway.caught_up_replica(group, gateway.deadline()).await?;

    Ok(replica.read(|machine| machine.vhost()?.restored_hash(&token)).map(hash_to_proto))
}

/// Deletes the virtual host if another restore has left it unfinished, and returns it. Only that restore has written to it.
async fn abort_other_restore(
    gateway: &Gateway,
    vhost: &VhostName,
    token: RestoreToken,
) -> Result<Option<VhostView>, Refusal> {
    let other = read_system(gateway, |system| {
        system
            .vhost(vhost)
            .filter(|view| system.restores().get(&view.id).is_some_and(|other| *other != token))
    });
    let Some(view) = other.await? else { return Ok(None) };

    vhost_step(gateway, VhostRestore::Abort { id: view.id }).await?;
    Ok(Some(view))
}

/// If the virtual host already exists, closes it, which succeeds only if it is unused.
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

    // The end of an abandoned restore has only just created the default virtual host again.
    gateway.wait_serving(view.group, gateway.deadline()).await?;

    let close = VhostOp::CloseForRestore { revision: view.revision, dry_run: request.dry_run };
    gateway.call(view.group, close, gateway.deadline()).await.map_err(|refusal| {
        Refusal::new(refusal.reason, format!("virtual host {vhost} already exists: {}", refusal.message))
    })?;
    Ok(Some(view))
}

async fn vhost_step(gateway: &Gateway, step: VhostRestore) -> Result<Answer, Refusal> {
    gateway.call(GroupId::SYSTEM, SystemOp::RestoreVhost(Box::new(step)), gateway.deadline()).await
}
