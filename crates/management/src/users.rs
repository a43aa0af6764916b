//! `/api/users`, `/api/permissions`, `/api/topic-permissions` and `/api/whoami`. Except for the last, they are for administrators of the cluster.

use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::list::List;
use crate::request::ApiRequest;
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::users::{
    add_permissions, add_topic_permission, parse_patterns, permissions_json, topic_permissions_json,
    user_json,
};
use quorate_broker::shown_tags;
use quorate_machine::{AccessChange, TopicPermissionChange, UserChange, UserRecord};
use quorate_types::Permission::Administer;
use quorate_types::{Refusal, UserName, VhostName};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The name of every caller while authentication is off.
const GUEST: &str = "guest";

pub(crate) fn who_am_i(request: &ApiRequest<'_>) -> Reply {
    let caller = request.caller;

    ok(&json!({ "name": caller.user().unwrap_or(GUEST), "tags": caller.shown_tags() }))
}

pub(crate) async fn list(request: &ApiRequest<'_>, is_wanted: fn(&UserRecord) -> bool) -> Reply {
    let users = request
        .admin
        .user_records()
        .await?
        .iter()
        .filter(|user| is_wanted(user))
        .map(|user| describe(user))
        .collect();

    List::of(request, users).await
}

pub(crate) async fn get(request: &ApiRequest<'_>, name: &str) -> Reply {
    ok(&describe(&request.admin.user_record(name).await?.ok_or(ApiError::NotFound)?))
}

pub(crate) async fn put(request: &ApiRequest<'_>, name: &str) -> Reply {
    request.require(Administer)?;
    stored(request.admin.put_user(name, Fields(&request.json().await?)).await?)
}

pub(crate) async fn delete(request: &ApiRequest<'_>, name: &str) -> Reply {
    let Some(user) = request.admin.user_record(name).await? else {
        request.admin.finish_deleting_users(&BTreeSet::from([name])).await?;
        return Err(ApiError::NotFound);
    };

    request.admin.change_access(AccessChange::DeleteUser { user: user.name }).await?;
    no_content()
}

pub(crate) async fn delete_many(request: &ApiRequest<'_>) -> Reply {
    let users = request.admin.user_records().await?;
    let body = request.json().await?;
    let names =
        body["users"].as_array().ok_or_else(|| ApiError::invalid("the field users must be a list"))?;
    let mut missing: BTreeSet<&str> = names.iter().filter_map(Json::as_str).collect();

    let named = users.iter().filter(|user| missing.remove(user.name.as_str()));
    let deletions = named.map(|user| AccessChange::DeleteUser { user: user.name.clone() }).collect();

    request.admin.change_access_in_order(deletions).await?;
    request.admin.finish_deleting_users(&missing).await?;
    no_content()
}

pub(crate) async fn list_permissions(
    request: &ApiRequest<'_>,
    host: Option<&str>,
    user: Option<&str>,
) -> Reply {
    List::of(request, permissions(request, host, user).await?).await
}

pub(crate) async fn get_permission(request: &ApiRequest<'_>, host: &str, user: &str) -> Reply {
    ok(permissions(request, Some(host), Some(user)).await?.first().ok_or(ApiError::NotFound)?)
}

pub(crate) async fn put_permission(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    // `whoami` names this user, so a script expects it to exist. It gets no password, in case authentication is turned on later.
    if name == GUEST && request.caller.user().is_none() && request.admin.user_record(GUEST).await?.is_none() {
        request.admin.put_user(GUEST, Fields(&json!({ "tags": request.caller.shown_tags() }))).await?;
    }

    let is_new = match permissions(request, Some(host), Some(name)).await {
        Err(ApiError::NotFound) => return Err(ApiError::invalid("vhost_or_user_not_found")),
        permissions => permissions?.is_empty(),
    };

    let mut change = UserChange::default();
    let host = request.host(host).await?;
    add_permissions(&mut change, &host.name, parse_patterns(Fields(&request.json().await?))?)?;

    change_user(request, name, change).await?;
    stored(is_new)
}

pub(crate) async fn delete_permission(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    permissions(request, Some(host), Some(name)).await?.first().ok_or(ApiError::NotFound)?;

    change_user(request, name, revocation(&request.host(host).await?.name)).await?;
    no_content()
}

pub(crate) async fn list_topic_permissions(
    request: &ApiRequest<'_>,
    host: Option<&str>,
    user: Option<&str>,
) -> Reply {
    List::of(request, select(request, host, user, topic_permissions_json).await?).await
}

/// Answers with a list, because a user has one topic permission for each exchange.
pub(crate) async fn get_topic_permissions(
    request: &ApiRequest<'_>,
    host: &str,
    user: &str,
    exchange: Option<&str>,
) -> Reply {
    ok(&find_topic_permissions(request, host, user, exchange).await?.into())
}

pub(crate) async fn put_topic_permission(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let is_new = match select(request, Some(host), Some(name), topic_permissions_json).await {
        Err(ApiError::NotFound) => return Err(ApiError::invalid("vhost_or_user_not_found")),
        permissions => permissions?.is_empty(),
    };

    let mut change = UserChange::default();
    add_topic_permission(&mut change, &request.host(host).await?.name, Fields(&request.json().await?))?;

    change_user(request, name, change).await?;
    stored(is_new)
}

pub(crate) async fn delete_topic_permissions(
    request: &ApiRequest<'_>,
    host: &str,
    name: &str,
    exchange: Option<&str>,
) -> Reply {
    find_topic_permissions(request, host, name, exchange).await?;

    let vhost = request.host(host).await?.name;
    let topic = exchange.map(quorate_wire::topic).transpose()?;
    let topic_permissions = vec![TopicPermissionChange::Remove { vhost, topic }];

    change_user(request, name, UserChange { topic_permissions, ..UserChange::default() }).await?;
    no_content()
}

async fn find_topic_permissions(
    request: &ApiRequest<'_>,
    host: &str,
    user: &str,
    exchange: Option<&str>,
) -> Result<Vec<Json>, ApiError> {
    let mut found = select(request, Some(host), Some(user), topic_permissions_json).await?;
    found.retain(|permission| exchange.is_none_or(|exchange| permission["exchange"] == exchange));

    if found.is_empty() { Err(ApiError::NotFound) } else { Ok(found) }
}

fn revocation(vhost: &VhostName) -> UserChange {
    UserChange { revoked: [vhost.clone()].into(), ..UserChange::default() }
}

fn describe(user: &UserRecord) -> Json {
    let mut json = user_json(user);
    json["tags"] = shown_tags(user).into();

    json
}

async fn permissions(
    request: &ApiRequest<'_>,
    host: Option<&str>,
    user: Option<&str>,
) -> Result<Vec<Json>, ApiError> {
    select(request, host, user, permissions_json).await
}

/// Checks the permission, and lists the entries of the virtual host and the user, which must exist if they are named.
async fn select(
    request: &ApiRequest<'_>,
    host: Option<&str>,
    user: Option<&str>,
    entries_of: fn(&UserRecord) -> Vec<Json>,
) -> Result<Vec<Json>, ApiError> {
    let users = match user {
        Some(name) => vec![Arc::new(request.admin.user_record(name).await?.ok_or(ApiError::NotFound)?)],
        None => request.admin.user_records().await?,
    };
    if let Some(host) = host {
        request.host(host).await?;
    }

    Ok(users
        .iter()
        .flat_map(|user| entries_of(user))
        .filter(|permission| host.is_none_or(|host| permission["vhost"] == host))
        .collect())
}

async fn change_user(request: &ApiRequest<'_>, name: &str, change: UserChange) -> Result<(), Refusal> {
    request
        .admin
        .change_access(AccessChange::ChangeUser {
            user: UserName::parse(name).map_err(Refusal::invalid)?,
            change,
        })
        .await
}
