//! `/api/policies` and `/api/operator-policies`.

use super::error::{ApiError, Reply, no_content, ok, stored};
use super::hosts::store;
use super::list::List;
use super::request::{ApiRequest, Host};
use crate::admin::definitions::fields::Fields;
use crate::admin::definitions::policies::{Preview, parse_policy, policy_json, policy_operations};
use crate::admin::topology::listing::catalog::Names;
use crate::auth::{Requirement, VisibleNames, tags};
use crate::data::host_settings::HostSettings;
use quorate_amqp::topology::{EffectivePolicy, PolicyKind, namespace_of};
use quorate_machine::{AnnotationChange, Annotations};
use serde_json::{Value as Json, json};

/// The fields of a queue or exchange that name its policies. NServiceBus needs the definition even if it is empty.
pub(super) fn applied_json(annotations: &Annotations) -> Json {
    let applied = EffectivePolicy::stored(annotations).unwrap_or_default();

    json!({ "policy": applied.policy, "operator_policy": applied.operator_policy, "effective_policy_definition": applied.definition })
}

pub(super) async fn list(request: &ApiRequest<'_>, kind: PolicyKind, host: Option<&str>) -> Reply {
    List::of(request, visible_policies(request, kind, host).await?).await
}

pub(super) async fn get(request: &ApiRequest<'_>, kind: PolicyKind, host: &str, name: &str) -> Reply {
    let policies = visible_policies(request, kind, Some(host)).await?;

    ok(policies.iter().find(|policy| policy["name"] == name).ok_or(ApiError::NotFound)?)
}

pub(super) async fn put(request: &ApiRequest<'_>, kind: PolicyKind, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, kind, host).await?;
    let policy = parse_policy(&host.name, name, Fields(&request.json().await?))?;

    if policy.definition.is_empty() {
        return Err(ApiError::invalid("the definition of a policy must have at least one key"));
    }
    if let Some((key, problem)) =
        policy.definition.keys().find_map(|key| Some((key, kind.problem_with_key(key)?)))
    {
        return Err(ApiError::invalid(format_args!("invalid key {key}: {problem}")));
    }

    let change = kind.store(name, Some(&policy));
    let is_new = request.settings(&host).await?.annotations().get(&change.key).is_none();
    apply(request, &host, change).await?;
    stored(is_new)
}

pub(super) async fn delete(request: &ApiRequest<'_>, kind: PolicyKind, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, kind, host).await?;
    let change = kind.store(name, None);

    request.settings(&host).await?.annotations().get(&change.key).ok_or(ApiError::NotFound)?;
    apply(request, &host, change).await?;
    no_content()
}

/// Stores or deletes a policy, and waits until the queues and exchanges have their new settings.
async fn apply(request: &ApiRequest<'_>, host: &Host, change: AnnotationChange) -> Result<(), ApiError> {
    let catalog = request.stored_catalog(host, Names::All, Names::All).await?;
    let old = catalog.host_settings();
    let new = HostSettings::new(old.annotations().with(std::slice::from_ref(&change)));

    // An object that refuses an earlier policy must not block this change.
    let unfinished = policy_operations(&catalog, &old).await;
    let mut ops = policy_operations(&catalog, &new).await;
    ops.retain(|op| !unfinished.contains(op));

    let preview = Preview::new(request.gateway, host.group, &catalog, ops).await?;
    if let Some((name, refusal)) = preview.refused.first().filter(|_| change.value.is_some()) {
        return Err(ApiError::invalid(format_args!(
            "the policy cannot apply to {name}: {}",
            refusal.message
        )));
    }

    store(request, host, vec![change]).await?;
    Ok(preview.wait_until_applied(request.gateway, host.namespace.as_str()).await?)
}

/// A policy names queues and exchanges, so only a user who sees all of them sees it.
async fn visible_policies(
    request: &ApiRequest<'_>,
    kind: PolicyKind,
    host: Option<&str>,
) -> Result<Vec<Json>, ApiError> {
    let mut policies = Vec::new();

    for host in request.hosts(host).await? {
        if matches!(host.visible, VisibleNames::All) {
            let settings = request.settings(&host).await?;
            policies
                .extend(kind.stored(settings.annotations()).map(|policy| policy_json(&host.name, &policy)));
        }
    }

    Ok(policies)
}

async fn host_to_change(request: &ApiRequest<'_>, kind: PolicyKind, host: &str) -> Result<Host, ApiError> {
    let is_policymaker = request.caller.has_tag(tags::POLICYMAKER)
        && request.caller.may(Requirement::MessagingIn(namespace_of(host)));
    if !(is_policymaker && kind == PolicyKind::User) {
        request.require_administrator_of(host)?;
    }

    request.host(host).await
}
