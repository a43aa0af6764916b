//! The calls of `quorate.v1.Links`. Unlike the management API, they also serve a user who may only move messages.

use super::{Admin, VirtualHost, calls, moves};
use crate::admin::hidden_keys::hide_in_links;
use crate::admin::link_messages::{report_to_proto, row_to_proto, without_destination, without_ends};
use crate::admin::links::{self, LinkList, LinkView, NewLink, Secrets};
use crate::net::audit_object;
use quorate_auth::Requirement::{AnyInVhost, ChangePolicies, Global, OnAllNames};
use quorate_auth::{hide_in_refusal, vhost_or_default};
use quorate_machine::{LinkChange, LinkKey, LinkKind, LinkPause, OpError};
use quorate_types::Permission::Administer;
use quorate_types::Refusal;
use quorate_wire::v1;

/// The virtual host stores much less. This limit bounds the memory of the parsed text.
const DEFINITION_BYTES_MAX: usize = 64 << 10;

calls! {
    |admin, request|

    save_link(v1::PutLinkRequest) -> v1::PutLinkResponse {
        needs: [ChangePolicies(&request.vhost)],
        audit: (!request.dry_run).then(|| audited_name(&request.vhost, request.key.as_ref())),
        handler: put(admin, request),
    }

    // This call and the next leave out what the caller may not see.
    list_links(v1::ListLinksRequest) -> v1::ListLinksResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: list(admin, request),
    }

    describe_link(v1::DescribeLinkRequest) -> v1::DescribeLinkResponse {
        needs: request.with_secrets.then_some(OnAllNames(Administer, &request.vhost)),
        audit: request.with_secrets.then(|| audited_name(&request.vhost, request.key.as_ref())),
        handler: describe(admin, request),
    }

    // The handlers of the remaining calls check permissions that depend on the link.
    control_link(v1::ControlLinkRequest) -> v1::ControlLinkResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: Some(format!(
            "{} ({})",
            audited_name(&request.vhost, request.key.as_ref()),
            request.action().as_str_name().trim_start_matches("LINK_ACTION_").to_lowercase()
        )),
        handler: control(admin, request),
    }

    remove_link(v1::DeleteLinkRequest) -> v1::DeleteLinkResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: Some(audited_name(&request.vhost, request.key.as_ref())),
        handler: delete(admin, request),
    }

    start_move(v1::StartMoveRequest) -> v1::StartMoveResponse {
        needs: moves::requirements(request),
        audit: (!request.dry_run).then(|| moves::audited_route(request)),
        handler: moves::start(admin, request),
    }
}

async fn put(admin: &Admin, request: &v1::PutLinkRequest) -> Result<v1::PutLinkResponse, Refusal> {
    if request.definition.len() > DEFINITION_BYTES_MAX {
        return Err(Refusal::invalid("the definition of the link is too large"));
    }
    let definition = request
        .definition
        .parse()
        .map_err(|error| Refusal::invalid(format_args!("invalid JSON: {error}")))?;
    let link = NewLink { key: parse_key(request.key.as_ref())?, definition, is_paused: request.paused };

    if request.dry_run {
        admin.check_link(vhost_or_default(&request.vhost), &link)?;
        return Ok(v1::PutLinkResponse::default());
    }

    let host = admin.virtual_host(&request.vhost).await?;
    Ok(v1::PutLinkResponse { is_new: admin.put_link(&host, link).await? })
}

async fn list(admin: &Admin, request: &v1::ListLinksRequest) -> Result<v1::ListLinksResponse, Refusal> {
    let host = admin.virtual_host(&request.vhost).await?;
    let LinkList { links: rows, others } = fetch(admin, &host, Secrets::Hidden).await?;
    let sees_all = sees_all_links(admin, &host);
    let wanted_queue = request.source_queue.as_deref();

    let mut links = Vec::new();
    for row in &rows {
        let link = row_to_proto(row, &host.name);
        if wanted_queue.is_some_and(|queue| queue != link.source_queue) {
            continue;
        }

        if sees_all || is_own_move(admin, row) {
            links.push(link);
        } else if wanted_queue.is_some_and(|queue| host.visible.contains(queue)) {
            links.push(without_destination(link));
        }
    }
    if sees_all && wanted_queue.is_none() {
        links.extend(others.iter().map(report_to_proto));
    }

    links.sort_by(|a, b| (a.component(), a.name()).cmp(&(b.component(), b.name())));
    Ok(v1::ListLinksResponse { links, may_change: may_change_all(admin, &host) })
}

async fn describe(
    admin: &Admin,
    request: &v1::DescribeLinkRequest,
) -> Result<v1::DescribeLinkResponse, Refusal> {
    let host = admin.virtual_host(&request.vhost).await?;
    let key = parse_key(request.key.as_ref())?;
    let secrets = if request.with_secrets { Secrets::Shown } else { Secrets::Hidden };
    let list = fetch(admin, &host, secrets).await?;
    let sees_all = sees_all_links(admin, &host);

    if let Some(row) = list.links.iter().find(|row| row.key == key && (sees_all || is_own_move(admin, row))) {
        let link = v1::Link { definition: row.definition.to_string(), ..row_to_proto(row, &host.name) };
        let may_change = may_change_all(admin, &host) || is_own_move(admin, row);
        return Ok(v1::DescribeLinkResponse { link: Some(link), may_change });
    }

    // A finished move has no owner. Its name is random, so any caller with that name may see the counts.
    let report =
        list.others.iter().find(|report| report.key == key && (sees_all || key.kind == LinkKind::Move));
    let link = report.map(report_to_proto).ok_or(OpError::LinkNotFound(key))?;
    let link = if sees_all { link } else { without_ends(link) };
    Ok(v1::DescribeLinkResponse { link: Some(link), may_change: false })
}

async fn control(
    admin: &Admin,
    request: &v1::ControlLinkRequest,
) -> Result<v1::ControlLinkResponse, Refusal> {
    let key = parse_key(request.key.as_ref())?;
    let wanted = match request.action() {
        v1::LinkAction::Pause => LinkChange::SetPaused(key.clone(), LinkPause::Requested),
        v1::LinkAction::Resume => LinkChange::SetPaused(key.clone(), LinkPause::None),
        v1::LinkAction::Restart => LinkChange::Restart(key.clone()),
        v1::LinkAction::Unspecified => return Err(Refusal::invalid("the request has no action")),
    };

    change(admin, &request.vhost, &key, wanted).await?;
    Ok(v1::ControlLinkResponse {})
}

async fn delete(admin: &Admin, request: &v1::DeleteLinkRequest) -> Result<v1::DeleteLinkResponse, Refusal> {
    let key = parse_key(request.key.as_ref())?;

    change(admin, &request.vhost, &key, LinkChange::Delete(key.clone())).await?;
    Ok(v1::DeleteLinkResponse {})
}

/// Applies a change if the caller may change all links, or has started the move `key`.
async fn change(admin: &Admin, vhost: &str, key: &LinkKey, change: LinkChange) -> Result<(), Refusal> {
    let host = admin.virtual_host(vhost).await?;

    if let Err(refusal) = admin.check([ChangePolicies(vhost)]) {
        let rows = links::fetch(admin.link_admin(), host.group, Secrets::Hidden).await?.links;
        match rows.iter().find(|row| row.key == *key) {
            Some(row) if is_own_move(admin, row) => {}
            None if key.kind == LinkKind::Move => return Err(OpError::LinkNotFound(key.clone()).into()),
            _ => return Err(refusal),
        }
    }

    // A link without an owner has all permissions, and anybody may have written an imported one.
    if let (LinkChange::SetPaused(_, LinkPause::None), Err(refusal)) =
        (&change, admin.caller().check(Global(Administer)))
    {
        let rows = links::fetch(admin.link_admin(), host.group, Secrets::Hidden).await?.links;
        if key.kind != LinkKind::Move && rows.iter().any(|row| row.key == *key && row.owner.is_none()) {
            return Err(refusal);
        }
    }

    links::change(admin.link_admin(), host.name.as_str(), host.group, change).await.map(drop)
}

/// A move has all permissions, so its refusal can name a queue that the caller may not see.
async fn fetch(admin: &Admin, host: &VirtualHost, secrets: Secrets) -> Result<LinkList, Refusal> {
    let mut list = links::fetch(admin.link_admin(), host.group, secrets).await?;

    for status in list.links.iter_mut().filter_map(|row| row.status.as_mut()) {
        let Some(code) = status.code else { continue };
        let mut refusal = Refusal::new(code, std::mem::take(&mut status.reason));

        hide_in_refusal(&mut refusal, &admin.client.caller, host.name.as_str());
        status.reason = refusal.message;
    }

    hide_in_links(&mut list, &admin.client.caller, host.name.as_str());
    Ok(list)
}

fn may_change_all(admin: &Admin, host: &VirtualHost) -> bool {
    admin.client.caller.may(ChangePolicies(host.name.as_str()))
}

/// A link names queues and exchanges, as a policy does.
fn sees_all_links(admin: &Admin, host: &VirtualHost) -> bool {
    host.visible.has_all_grants() || may_change_all(admin, host)
}

fn is_own_move(admin: &Admin, row: &LinkView) -> bool {
    row.key.kind == LinkKind::Move && row.owner.is_some() && row.owner == admin.user()
}

fn parse_key(key: Option<&v1::LinkKey>) -> Result<LinkKey, Refusal> {
    let key = key.ok_or_else(|| Refusal::invalid("the request names no link"))?;
    let kind = LinkKind::from_component(&key.component).ok_or_else(|| {
        let components = LinkKind::ALL.map(LinkKind::component).join(", ");
        Refusal::invalid(format_args!("the component of a link must be one of {components}"))
    })?;

    links::check_name(&key.name)?;
    Ok(LinkKey::new(kind, key.name.as_str()))
}

fn audited_name(vhost: &str, key: Option<&v1::LinkKey>) -> String {
    let name = key.map(|key| format!("{}/{}", key.component, key.name)).unwrap_or_default();

    audit_object(vhost, &name)
}
