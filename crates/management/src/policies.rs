//! `/api/policies` and `/api/operator-policies`.

use crate::error::{ApiError, Reply, no_content, ok, stored};
use quorate_topology::{Declaration, PolicyKind};

use crate::list::List;
use crate::request::ApiRequest;
use quorate_broker::VirtualHost;
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::policies::{parse_single_policy, policy_json};
use quorate_machine::ConfigureMode;
use serde_json::{Value as Json, json};

/// The fields of a queue or exchange that name its policies. NServiceBus needs the definition even if it is empty.
pub(crate) fn applied_json(declaration: &Declaration) -> Json {
    let applied = &declaration.policies;

    json!({ "policy": applied.policy, "operator_policy": applied.operator_policy, "effective_policy_definition": applied.definition.to_json() })
}

pub(crate) async fn list(request: &ApiRequest<'_>, kind: PolicyKind, host: Option<&str>) -> Reply {
    List::of(request, visible_policies(request, kind, host).await?).await
}

pub(crate) async fn get(request: &ApiRequest<'_>, kind: PolicyKind, host: &str, name: &str) -> Reply {
    let policies = visible_policies(request, kind, Some(host)).await?;

    ok(policies.iter().find(|policy| policy["name"] == name).ok_or(ApiError::NotFound)?)
}

pub(crate) async fn put(request: &ApiRequest<'_>, kind: PolicyKind, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, kind, host).await?;
    let policy = parse_single_policy(kind, name, Fields(&request.json().await?))?;

    let is_new = request.admin.host_settings(&host).await?.config().policy(kind, name).is_none();
    request.wait_for_large_read().await;
    request.admin.change_policy(&host, kind, name, Some(&policy), ConfigureMode::AllowDeletion).await?;
    stored(is_new)
}

pub(crate) async fn delete(request: &ApiRequest<'_>, kind: PolicyKind, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, kind, host).await?;

    request.admin.host_settings(&host).await?.config().policy(kind, name).ok_or(ApiError::NotFound)?;
    request.wait_for_large_read().await;
    request.admin.change_policy(&host, kind, name, None, ConfigureMode::AllowDeletion).await?;
    no_content()
}

/// A policy names queues and exchanges, so only a user who sees all of them sees it.
async fn visible_policies(
    request: &ApiRequest<'_>,
    kind: PolicyKind,
    host: Option<&str>,
) -> Result<Vec<Json>, ApiError> {
    let mut policies = Vec::new();

    for host in request.hosts(host).await? {
        if host.visible.has_all_grants() {
            let settings = request.admin.host_settings(&host).await?;
            policies.extend(
                settings
                    .config()
                    .policies(kind)
                    .into_iter()
                    .map(|policy| policy_json(host.name.as_str(), policy)),
            );
        }
    }

    Ok(policies)
}

async fn host_to_change(
    request: &ApiRequest<'_>,
    kind: PolicyKind,
    host: &str,
) -> Result<VirtualHost, ApiError> {
    request.admin.check_may_change_policies(host, kind)?;

    request.host(host).await
}
