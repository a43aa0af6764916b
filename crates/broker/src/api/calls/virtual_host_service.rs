//! The calls of `quorate.v1.VirtualHosts`. They translate protobuf messages for the calls that the management API uses.

use super::{Admin, calls};
use crate::admin::definitions::fields::{Fields, decode_json};
use crate::admin::definitions::objects::{metadata_changes, queue_type_name};
use crate::admin::definitions::policies::parse_single_policy;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::listing::search;
use crate::auth::Requirement::{AnyInNamespace, OnAllNames};
use crate::auth::namespace_or_default;
use quorate_amqp::topology::{definition_json, is_reserved, is_stream_reader, is_stream_topic};
use quorate_machine::{ConfigureMode, Policy, PolicyKind, QueueType};
use quorate_types::Permission::{Administer, Observe};
use quorate_types::Refusal;
use quorate_wire::{self as wire, v1};
use serde_json::{Value as Json, json};

/// A definition has a few short values. The limit bounds the memory of the parsed text.
const DEFINITION_BYTES_MAX: usize = 64 << 10;

calls! {
    |admin, request|

    // This call and the next leave out what the caller may not see.
    list_virtual_hosts(v1::ListVirtualHostsRequest) -> v1::ListVirtualHostsResponse {
        needs: [],
        audit: None,
        handler: search::summarize(admin.gateway(), request, admin.caller()),
    }

    search(v1::SearchRequest) -> v1::SearchResponse {
        needs: [],
        audit: None,
        handler: search::search(admin.gateway(), request, admin.caller()),
    }

    put_virtual_host(v1::PutVirtualHostRequest) -> v1::PutVirtualHostResponse {
        needs: [OnAllNames(Administer, &request.namespace)],
        audit: Some(request.namespace.clone()),
        handler: put(admin, request),
    }

    // A policy names queues and exchanges, so only a user who sees all of them sees it.
    describe_virtual_host(v1::DescribeVirtualHostRequest) -> v1::DescribeVirtualHostResponse {
        needs: (!admin.client.caller.sees_all_names(&request.namespace))
            .then_some(OnAllNames(Observe, &request.namespace)),
        audit: None,
        handler: describe(admin, request),
    }

    remove_virtual_host(v1::DeleteVirtualHostRequest) -> v1::DeleteVirtualHostResponse {
        needs: [OnAllNames(Administer, &request.namespace)],
        audit: (!request.dry_run).then(|| request.namespace.clone()),
        handler: delete(admin, request),
    }

    // The handler checks the permission for the kind of the policy.
    edit_policy(v1::ChangePolicyRequest) -> v1::ChangePolicyResponse {
        needs: [AnyInNamespace(&request.namespace)],
        audit: request.policy.as_ref().filter(|_| !request.dry_run)
            .map(|policy| format!("{}/{}", namespace_or_default(&request.namespace), policy.name)),
        handler: change_policy(admin, request),
    }
}

async fn put(
    admin: &Admin,
    request: &v1::PutVirtualHostRequest,
) -> Result<v1::PutVirtualHostResponse, Refusal> {
    let metadata =
        json!({ "description": request.description, "default_queue_type": request.default_queue_type });
    let changes = metadata_changes(Fields(&metadata))?;

    admin.create_virtual_host(&wire::namespace(&request.namespace)?).await?;
    admin.configure_virtual_host(&admin.require_virtual_host(&request.namespace).await?, changes).await?;

    Ok(v1::PutVirtualHostResponse {})
}

async fn describe(
    admin: &Admin,
    request: &v1::DescribeVirtualHostRequest,
) -> Result<v1::DescribeVirtualHostResponse, Refusal> {
    let host = admin.require_virtual_host(&request.namespace).await?;
    let settings = admin.host_settings(&host).await?;
    let properties = settings.properties();

    let policies = [PolicyKind::User, PolicyKind::Operator]
        .into_iter()
        .flat_map(|kind| settings.config().policies(kind));
    let may_change = |kind| admin.check_may_change_policies(host.namespace.as_str(), kind).is_ok();

    Ok(v1::DescribeVirtualHostResponse {
        description: properties.description.clone(),
        default_queue_type: queue_type_name(properties.default_queue_type.unwrap_or(QueueType::Classic))
            .to_owned(),
        policies: policies.map(|policy| policy_to_proto(policy)).collect(),
        may_change_policies: may_change(PolicyKind::User),
        may_change_operator_policies: may_change(PolicyKind::Operator),
    })
}

fn policy_to_proto(policy: &Policy) -> v1::Policy {
    v1::Policy {
        name: policy.name.clone(),
        is_operator: policy.kind == PolicyKind::Operator,
        pattern: policy.pattern.clone(),
        apply_to: policy.apply_to.clone(),
        priority: policy.priority,
        definition: Json::from(definition_json(policy)).to_string(),
    }
}

async fn delete(
    admin: &Admin,
    request: &v1::DeleteVirtualHostRequest,
) -> Result<v1::DeleteVirtualHostResponse, Refusal> {
    let host = admin.require_virtual_host(&request.namespace).await?;
    admin.check_may_delete(&host).await?;

    let contents = count_contents(&admin.catalog(&host, Names::All, Names::All).await?);
    if !request.dry_run {
        admin.delete_virtual_host(&host).await?;
    }

    Ok(contents)
}

fn count_contents(catalog: &Catalog) -> v1::DeleteVirtualHostResponse {
    let mut contents = v1::DeleteVirtualHostResponse::default();

    // A stream's reader shares its messages with the stream.
    for (_, queue) in catalog.queues.iter().filter(|(name, _)| !is_stream_reader(name.as_str())) {
        let counters = &queue.counters;
        contents.queues += u64::from(!queue.config.queue_type.is_internal());
        contents.messages += counters.ready + counters.leased + counters.delayed + counters.dead;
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
    admin.check_may_change_policies(&request.namespace, kind)?;

    let host = admin.require_virtual_host(&request.namespace).await?;
    let policy = if request.delete {
        if admin.host_settings(&host).await?.config().policy(kind, &given.name).is_none() {
            return Err(Refusal::invalid(format_args!("virtual host {} has no such policy", host.name)));
        }
        None
    } else {
        Some(parse_policy(&host.name, kind, given)?)
    };

    let mode = match (request.dry_run, request.allow_deletion) {
        (true, _) => ConfigureMode::DryRun,
        (false, true) => ConfigureMode::AllowDeletion,
        (false, false) => ConfigureMode::KeepMessages,
    };
    let removed_messages = admin.change_policy(&host, kind, &given.name, policy.as_ref(), mode).await?;

    Ok(v1::ChangePolicyResponse { removed_messages })
}

fn parse_policy(virtual_host: &str, kind: PolicyKind, policy: &v1::Policy) -> Result<Policy, Refusal> {
    if policy.name.is_empty() {
        return Err(Refusal::invalid("a policy needs a name"));
    }
    if policy.definition.len() > DEFINITION_BYTES_MAX {
        return Err(Refusal::invalid(format_args!(
            "a definition can have at most {DEFINITION_BYTES_MAX} bytes"
        )));
    }

    let fields = json!({
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "priority": policy.priority,
        "definition": decode_json(policy.definition.as_bytes())?,
    });
    parse_single_policy(virtual_host, kind, &policy.name, Fields(&fields))
}
