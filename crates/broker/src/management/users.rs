//! `/api/users`, `/api/permissions` and `/api/whoami`. Except for the last, they are for administrators of the cluster.

use super::error::{ApiError, Reply, no_content, ok, stored};
use super::list::List;
use super::request::ApiRequest;
use crate::admin::definitions::fields::Fields;
use crate::admin::definitions::users::{add_permissions, parse_user, permissions_json, user_json};
use crate::admin::read_system;
use crate::auth::{Digest, Requirement, tags};
use quorate_machine::{AccessChange, System, UserChange, UserRecord};
use quorate_types::Permission::{Administer, Observe};
use quorate_types::{NamespaceName, Reason, Refusal, RoleName, UserName};
use serde_json::{Value as Json, json};

/// A user whose permissions come from roles gets the tag that is closest to them.
pub(super) fn who_am_i(request: &ApiRequest<'_>) -> Reply {
    let caller = &request.caller;

    let mut tags = caller.tags();
    if tags.is_empty() {
        let by_permission = [(Administer, tags::ADMINISTRATOR), (Observe, tags::MONITORING)];
        let tag =
            by_permission.into_iter().find(|(permission, _)| caller.may(Requirement::Global(*permission)));
        tags.push(tag.map_or(tags::MANAGEMENT, |(_, tag)| tag).to_owned());
    }

    ok(&json!({ "name": caller.user().unwrap_or("guest"), "tags": tags }))
}

pub(super) async fn list(request: &ApiRequest<'_>, is_wanted: fn(&UserRecord) -> bool) -> Reply {
    let users = all(request).await?.iter().filter(|user| is_wanted(user)).map(describe).collect();

    List::of(request, users).await
}

pub(super) async fn get(request: &ApiRequest<'_>, name: &str) -> Reply {
    ok(&describe(&find(request, name).await?.ok_or(ApiError::NotFound)?))
}

pub(super) async fn put(request: &ApiRequest<'_>, name: &str) -> Reply {
    let current = find(request, name).await?;
    let user = UserName::parse(name).map_err(ApiError::invalid)?;
    let body = request.json().await?;

    let password = current.as_ref().and_then(|user| user.password.as_ref());
    let change =
        parse_user(Fields(&body), password, Digest::Sha256, &request.services.access.passwords).await?;

    let access_change = match current {
        Some(_) => AccessChange::ChangeUser { user, change },
        None => AccessChange::CreateUser {
            user: UserRecord::new(user, None, Vec::new()).with(&change),
            only_if_first: false,
        },
    };
    apply(request, access_change).await?;
    stored(current.is_none())
}

pub(super) async fn delete(request: &ApiRequest<'_>, name: &str) -> Reply {
    let user = find(request, name).await?.ok_or(ApiError::NotFound)?;

    apply(request, AccessChange::DeleteUser { user: user.name }).await?;
    no_content()
}

pub(super) async fn delete_many(request: &ApiRequest<'_>) -> Reply {
    let users = all(request).await?;
    let body = request.json().await?;
    let names =
        body["users"].as_array().ok_or_else(|| ApiError::invalid("the field users must be a list"))?;

    for user in users {
        if names.contains(&json!(user.name)) {
            apply(request, AccessChange::DeleteUser { user: user.name }).await?;
        }
    }

    no_content()
}

pub(super) async fn list_permissions(
    request: &ApiRequest<'_>,
    host: Option<&str>,
    user: Option<&str>,
) -> Reply {
    List::of(request, permissions(request, host, user).await?).await
}

pub(super) async fn get_permission(request: &ApiRequest<'_>, host: &str, user: &str) -> Reply {
    ok(permissions(request, Some(host), Some(user)).await?.first().ok_or(ApiError::NotFound)?)
}

pub(super) async fn put_permission(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let is_new = match permissions(request, Some(host), Some(name)).await {
        Err(ApiError::NotFound) => return Err(ApiError::invalid("vhost_or_user_not_found")),
        permissions => permissions?.is_empty(),
    };

    let mut change = UserChange::default();
    add_permissions(&mut change, &request.host(host).await?.namespace, Fields(&request.json().await?))?;

    change_user(request, name, change).await?;
    stored(is_new)
}

pub(super) async fn delete_permission(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    permissions(request, Some(host), Some(name)).await?.first().ok_or(ApiError::NotFound)?;

    change_user(request, name, revocation(&request.host(host).await?.namespace)).await?;
    no_content()
}

/// As in RabbitMQ, a user with the tag `administrator` receives all permissions in a virtual host that it creates.
pub(super) async fn permit_creator(
    request: &ApiRequest<'_>,
    namespace: &NamespaceName,
) -> Result<(), Refusal> {
    let Some(name) = request.caller.user().filter(|_| request.caller.has_tag(tags::ADMINISTRATOR)) else {
        return Ok(());
    };

    let mut change = UserChange::default();
    add_permissions(
        &mut change,
        namespace,
        Fields(&json!({ "configure": ".*", "write": ".*", "read": ".*" })),
    )?;

    change_user(request, name, change).await
}

/// Removes the permissions of all users for a virtual host. The caller must have checked the user's permission.
pub(super) async fn revoke_all(request: &ApiRequest<'_>, namespace: &NamespaceName) -> Result<(), Refusal> {
    for user in read_system(request.gateway, System::users).await? {
        if user.grants.iter().any(|grant| grant.namespace.as_ref() == Some(namespace)) {
            match change_user(request, user.name.as_str(), revocation(namespace)).await {
                Err(refusal) if refusal.reason != Reason::UserNotFound => return Err(refusal),
                _ => {}
            }
        }
    }

    Ok(())
}

fn revocation(namespace: &NamespaceName) -> UserChange {
    UserChange { revoked: [namespace.clone()].into(), ..UserChange::default() }
}

fn describe(user: &UserRecord) -> Json {
    let mut json = user_json(user);
    if user.tags.is_empty() && user.roles.iter().any(|role| role.as_str() == RoleName::ADMIN) {
        json["tags"] = json!([tags::ADMINISTRATOR]);
    }

    json
}

/// Checks the permission, and lists the permissions of the virtual host and the user, which must exist if they are named.
async fn permissions(
    request: &ApiRequest<'_>,
    host: Option<&str>,
    user: Option<&str>,
) -> Result<Vec<Json>, ApiError> {
    let users = match user {
        Some(name) => vec![find(request, name).await?.ok_or(ApiError::NotFound)?],
        None => all(request).await?,
    };
    if let Some(host) = host {
        request.host(host).await?;
    }

    Ok(users
        .iter()
        .flat_map(permissions_json)
        .filter(|permission| host.is_none_or(|host| permission["vhost"] == host))
        .collect())
}

/// Checks the permission, and lists all users.
async fn all(request: &ApiRequest<'_>) -> Result<Vec<UserRecord>, Refusal> {
    request.require(Administer)?;

    Box::pin(read_system(request.gateway, System::users)).await
}

/// Checks the permission, and looks up a user.
async fn find(request: &ApiRequest<'_>, name: &str) -> Result<Option<UserRecord>, Refusal> {
    request.require(Administer)?;

    Box::pin(read_system(request.gateway, |system| system.user(&UserName::parse(name).ok()?).cloned())).await
}

async fn change_user(request: &ApiRequest<'_>, name: &str, change: UserChange) -> Result<(), Refusal> {
    apply(
        request,
        AccessChange::ChangeUser { user: UserName::parse(name).map_err(Refusal::invalid)?, change },
    )
    .await
}

async fn apply(request: &ApiRequest<'_>, change: AccessChange) -> Result<(), Refusal> {
    Box::pin(request.services.access.change(change)).await
}
