//! The calls for virtual hosts and their policies. They translate protobuf messages for the calls that the management API uses.

use super::{Admin, calls};
use crate::admin::backup::restore::abort_restore;
use crate::admin::definitions::fields::decode_json;
use crate::admin::definitions::objects::default_queue_type;
use crate::admin::definitions::policies::{check_single_policy, checked, parse_definition};
use crate::admin::policy_effects;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::listing::search;
use crate::admin::topology::operations::configure_mode;
use crate::admin::topology::vhosts::close_and_delete_vhost;
use crate::net::audit_object;
use quorate_auth::Requirement::{AnyInVhost, OnAllNames};
use quorate_machine::VhostSetting;
use quorate_topology::{Policy, PolicyKind, QueueType, is_reserved, is_stream_reader, is_stream_topic};
use quorate_types::Permission::{Administer, Observe};
use quorate_types::Refusal;
use quorate_wire::{self as wire, v1};
use serde_json::Value as Json;

/// A definition has a few short values. The limit bounds the memory of the parsed text.
const DEFINITION_BYTES_MAX: usize = 64 << 10;

calls! {
    |admin, request|

    // This call and the next leave out what the caller may not see.
    summarize_vhosts(v1::SummarizeVhostsRequest) -> v1::SummarizeVhostsResponse {
        needs: [],
        audit: None,
        handler: search::summarize(admin.gateway(), request, admin.caller()),
    }

    search(v1::SearchRequest) -> v1::SearchResponse {
        needs: [],
        audit: None,
        handler: search::search(admin.gateway(), request, admin.caller()),
    }

    create_vhost(v1::CreateVhostRequest) -> v1::CreateVhostResponse {
        needs: [OnAllNames(Administer, &request.vhost)],
        audit: Some(request.vhost.clone()),
        handler: put(admin, request),
    }

    // A policy names queues and exchanges, so only a user who sees all of them sees it.
    get_vhost_settings(v1::GetVhostSettingsRequest) -> v1::GetVhostSettingsResponse {
        needs: (!admin.client.caller.sees_all_names(&request.vhost))
            .then_some(OnAllNames(Observe, &request.vhost)),
        audit: None,
        handler: describe(admin, request),
    }

    delete_vhost(v1::DeleteVhostRequest) -> v1::DeleteVhostResponse {
        needs: [OnAllNames(Administer, &request.vhost)],
        audit: (!request.dry_run).then(|| request.vhost.clone()),
        handler: delete(admin, request),
    }

    // The handler checks the permission for the kind of the policy.
    edit_policy(v1::ChangePolicyRequest) -> v1::ChangePolicyResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: request.policy.as_ref().filter(|_| !request.dry_run)
            .map(|policy| audit_object(&request.vhost, &policy.name)),
        handler: change_policy(admin, request),
    }
}

async fn put(admin: &Admin, request: &v1::CreateVhostRequest) -> Result<v1::CreateVhostResponse, Refusal> {
    let description = request.description.clone().map(VhostSetting::Description);
    let queue_type = request.default_queue_type.as_deref().map(default_queue_type).transpose()?;
    let changes = description.into_iter().chain(queue_type).collect();

    admin.put_virtual_host(wire::vhost(&request.vhost)?, changes).await
}

async fn describe(
    admin: &Admin,
    request: &v1::GetVhostSettingsRequest,
) -> Result<v1::GetVhostSettingsResponse, Refusal> {
    let host = admin.virtual_host(&request.vhost).await?;
    let settings = admin.host_settings(&host).await?;
    let properties = settings.properties();

    let mut policy_uses = Vec::new();
    if request.with_policy_uses {
        policy_uses = policy_effects::uses(
            &admin.catalog_with_routes_to(&host, Names::All, Names::All, Some("")).await?,
            &settings,
        )
        .await;
    }

    let policies = [PolicyKind::User, PolicyKind::Operator]
        .into_iter()
        .flat_map(|kind| settings.config().policies(kind));
    let may_change = |kind| admin.check_may_change_policies(host.name.as_str(), kind).is_ok();

    Ok(v1::GetVhostSettingsResponse {
        description: properties.description.clone(),
        default_queue_type: properties.default_queue_type.unwrap_or(QueueType::Classic).name().to_owned(),
        policies: policies.map(|policy| policy_to_proto(policy)).collect(),
        may_change_policies: may_change(PolicyKind::User),
        may_change_operator_policies: may_change(PolicyKind::Operator),
        policy_uses,
    })
}

fn policy_to_proto(policy: &Policy) -> v1::Policy {
    v1::Policy {
        name: policy.name.clone(),
        is_operator: policy.kind == PolicyKind::Operator,
        pattern: policy.pattern.clone(),
        apply_to: policy.apply_to.clone(),
        priority: policy.priority,
        definition: Json::from(policy.definition.to_json()).to_string(),
    }
}

async fn delete(admin: &Admin, request: &v1::DeleteVhostRequest) -> Result<v1::DeleteVhostResponse, Refusal> {
    if !request.restore_token.is_empty() && !request.dry_run {
        abort_restore(admin.gateway(), &request.vhost, &request.restore_token).await?;
        return Ok(v1::DeleteVhostResponse::default());
    }

    let (view, is_restoring) = admin.gateway().vhost_including_restoring(&request.vhost).await?;
    if !request.with_contents || is_restoring {
        if !request.dry_run {
            close_and_delete_vhost(admin.gateway(), view.name.clone()).await?;

            // A later virtual host with this name may have another owner.
            if request.with_contents && !is_restoring {
                admin.revoke_all(&view.name).await?;
            }
        }
        return Ok(v1::DeleteVhostResponse::default());
    }

    let host = admin.virtual_host(&request.vhost).await?;
    admin.check_may_delete(&host).await?;

    let contents =
        count_contents(&admin.catalog_with_routes_to(&host, Names::All, Names::All, Some("")).await?);
    if !request.dry_run {
        admin.delete_virtual_host(&host).await?;
    }

    Ok(contents)
}

fn count_contents(catalog: &Catalog) -> v1::DeleteVhostResponse {
    let mut contents = v1::DeleteVhostResponse::default();

    // A stream's reader shares its messages with the stream.
    for (_, queue) in catalog.queues.iter().filter(|(name, _)| !is_stream_reader(name.as_str())) {
        let counters = &queue.stats.counters;
        contents.queues += u64::from(!queue.config.queue_type.is_internal());
        contents.messages += counters.unsettled() + counters.dead;
    }

    for (name, topic) in &catalog.topics {
        contents.queues += u64::from(is_stream_topic(name.as_str()));
        contents.exchanges += u64::from(!is_reserved(name.as_str()));

        // Any other topic has only the messages that wait in its queues.
        let config = &topic.config;
        if config.retention_age.is_some() || config.retention_bytes.is_some() || config.compacted {
            contents.messages += topic.messages;
        }
    }

    contents
}

async fn change_policy(
    admin: &Admin,
    request: &v1::ChangePolicyRequest,
) -> Result<v1::ChangePolicyResponse, Refusal> {
    let given = request.policy.as_ref().ok_or_else(|| Refusal::invalid("the request has no policy"))?;
    let kind = if given.is_operator { PolicyKind::Operator } else { PolicyKind::User };
    admin.check_may_change_policies(&request.vhost, kind)?;

    let host = admin.virtual_host(&request.vhost).await?;
    let policy = if request.delete {
        if admin.host_settings(&host).await?.config().policy(kind, &given.name).is_none() {
            return Err(Refusal::invalid(format_args!("virtual host {} has no such policy", host.name)));
        }
        None
    } else {
        Some(parse_policy(kind, given)?)
    };

    let mode = configure_mode(request.dry_run, request.allow_deletion);
    let is_renamed = !request.delete && !request.former_name.is_empty();
    let name = if is_renamed { &request.former_name } else { &given.name };

    admin.change_policy(&host, kind, name, policy.as_ref(), mode).await
}

fn parse_policy(kind: PolicyKind, policy: &v1::Policy) -> Result<Policy, Refusal> {
    if policy.name.is_empty() {
        return Err(Refusal::invalid("a policy needs a name"));
    }
    if policy.definition.len() > DEFINITION_BYTES_MAX {
        return Err(Refusal::invalid(format_args!(
            "a definition can have at most {DEFINITION_BYTES_MAX} bytes"
        )));
    }

    let Json::Object(keys) = decode_json(policy.definition.as_bytes())? else {
        return Err(Refusal::invalid("the definition of a policy must be a JSON object"));
    };
    let v1::Policy { name, pattern, apply_to, priority, .. } = policy.clone();
    check_single_policy(checked(Policy {
        kind,
        name,
        pattern,
        apply_to,
        priority,
        definition: parse_definition(keys),
        chosen_by: None,
    })?)
}
