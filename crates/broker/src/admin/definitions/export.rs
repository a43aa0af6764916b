//! Writes a definitions file.
//!
//! An object that was declared over AMQP is written in RabbitMQ's format, so that RabbitMQ can import it. The export then
//! computes what an import would make of that, and writes every object that would differ into the native section.

use super::access_plan::Access;
use super::fields::Fields;
use super::file::{NATIVE, NATIVE_FORMAT};
use super::host_plan::{HOST_LIMITS, OPERATOR_POLICY};
use super::link_plan::exported_json;
use super::native::{self, user_annotations};
use super::objects::limits_json;
use super::objects::{RABBITMQ_VERSION, binding_json, exchange_json, host_json, queue_json};
use super::policies::policy_json;
use super::steps::Object;
use super::users::{permissions_json, topic_permissions_json, user_json};
use super::wanted::Wanted;
use crate::admin::access::role_to_proto;
use crate::admin::links::{self, Secrets};
use crate::admin::read_system;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::data::gateway::Gateway;
use crate::data::host_settings::HostSettings;
use quorate_amqp::topology::{Route, is_declared, is_reserved, stream_name};
use quorate_machine::PolicyKind;
use quorate_machine::{System, VhostView};
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::v1;
use serde_json::{Value as Json, json};
use std::ops::Bound;

/// The lists that RabbitMQ's tools expect even if they are empty.
const HOST_LISTS: [&str; 5] = ["parameters", "policies", "queues", "exchanges", "bindings"];
const CLUSTER_LISTS: [&str; 5] = ["vhosts", "users", "permissions", "topic_permissions", "global_parameters"];

/// The users and permissions in one part of an export. They take about 2 MiB, and a response can have 20 MiB.
const PART_OBJECTS_MAX: usize = 15_000;

pub(super) async fn build(
    gateway: &Gateway,
    request: &v1::ExportDefinitionsRequest,
) -> Result<v1::ExportDefinitionsResponse, Refusal> {
    let mut export = Export::new(request.virtual_host.is_some());

    if let Some(virtual_host) = &request.virtual_host {
        export.add_vhost(gateway, &gateway.vhost(virtual_host).await?).await?;
        return Ok(export.into_response());
    }

    let access = if request.access_only && request.from_replica {
        let access =
            gateway.local_group(GroupId::SYSTEM)?.group.read(|machine| machine.system().map(Access::of));
        access.ok_or_else(|| Refusal::new(Reason::NotReady, "this node has not loaded the users yet"))?
    } else {
        read_system(gateway, Access::of).await?
    };

    export.add_users(&access, request.users_after.as_deref());
    if !request.users_after().is_empty() {
        return Ok(export.into_response());
    }
    export.add_roles_and_quotas(&access);

    if !request.access_only {
        for vhost in read_system(gateway, System::usable_vhosts).await? {
            export.add_vhost(gateway, &vhost).await?;
        }
    }

    Ok(export.into_response())
}

struct Export {
    file: Json,
    /// The objects in the export of one virtual host do not name it.
    is_for_one_host: bool,
    /// The last user in the file, if more follow.
    next_users_after: Option<String>,
}

impl Export {
    fn new(is_for_one_host: bool) -> Self {
        let mut file = json!({
            "rabbit_version": RABBITMQ_VERSION,
            "rabbitmq_version": RABBITMQ_VERSION,
            "product_name": "Quorate",
            "product_version": env!("CARGO_PKG_VERSION"),
            NATIVE: { "format": NATIVE_FORMAT },
        });
        for list in HOST_LISTS.iter().chain(CLUSTER_LISTS.iter().filter(|_| !is_for_one_host)) {
            file[list] = json!([]);
        }

        Self { file, is_for_one_host, next_users_after: None }
    }

    fn into_response(self) -> v1::ExportDefinitionsResponse {
        v1::ExportDefinitionsResponse {
            file: self.file.to_string().into(),
            next_users_after: self.next_users_after,
        }
    }

    /// Adds all users, or one part of them that begins `after` a name.
    fn add_users(&mut self, access: &Access, after: Option<&str>) {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut users = access.users.range::<str, _>((start, Bound::Unbounded)).peekable();
        let mut objects = 0;

        while let Some((name, user)) = users.next() {
            for (list, items) in [
                ("users", vec![user_json(user)]),
                ("permissions", permissions_json(user)),
                ("topic_permissions", topic_permissions_json(user)),
            ] {
                objects += items.len();
                items.into_iter().for_each(|item| self.push(list, item));
            }

            if after.is_some() && objects >= PART_OBJECTS_MAX && users.peek().is_some() {
                self.next_users_after = Some(name.to_string());
                return;
            }
        }
    }

    fn add_roles_and_quotas(&mut self, access: &Access) {
        for role in &access.roles {
            self.push_native("roles", json!(role_to_proto(role)));
        }
        for (target, quota) in &access.quotas {
            self.push_native("quotas", native::quota_json(target, quota));
        }
    }

    async fn add_vhost(&mut self, gateway: &Gateway, view: &VhostView) -> Result<(), Refusal> {
        let vhost = view.name.as_str();
        let virtual_host = vhost;

        let mut catalog = Catalog::default();
        for (shard, _) in (0..).zip(&view.groups) {
            let part = Catalog::fetch(gateway, vhost, shard, Names::All, Names::All).await?;
            catalog.topics.extend(part.topics);
            catalog.queues.extend(part.queues);
        }

        // No client could use an exclusive or server-named queue after an import.
        catalog.queues.retain(|name, queue| {
            queue.config.lifetime.owner.is_none()
                && !queue.config.queue_type.is_internal()
                && !(is_declared(&queue.annotations) && is_reserved(name.as_str()))
        });

        let settings = Catalog::fetch_settings(gateway, vhost).await?;
        if let [group] = view.groups[..] {
            self.add_host(virtual_host, &settings);

            let links = links::fetch(gateway, group, Secrets::Shown).await?.links;
            for parameter in links.iter().filter_map(|link| exported_json(virtual_host, link)) {
                self.push("parameters", parameter);
            }
        } else {
            self.push_native("vhosts", json!({ "name": vhost, "shards": view.groups.len() }));
        }

        let mut imported = Wanted::new(virtual_host, &[], &settings);
        imported.add_standard_exchanges();
        self.add_declarations(virtual_host, &catalog, &mut imported).await;
        self.add_native_objects(vhost, &catalog, &imported);

        Ok(())
    }

    fn add_host(&mut self, virtual_host: &str, settings: &HostSettings) {
        let mut host = host_json(virtual_host, settings);
        if self.is_for_one_host {
            self.file["metadata"] = host["metadata"].take();
        } else {
            self.push("vhosts", host);
        }

        for policy in settings.config().policies(PolicyKind::User) {
            self.push("policies", policy_json(virtual_host, policy));
        }
        for parameter in parameters_json(virtual_host, settings) {
            self.push("parameters", parameter);
        }
    }

    /// Writes the objects that RabbitMQ's format can express, and adds them to `imported`.
    async fn add_declarations(&mut self, virtual_host: &str, catalog: &Catalog, imported: &mut Wanted<'_>) {
        for (name, topic) in &catalog.topics {
            match stream_name(name.as_str()) {
                _ if !is_declared(&topic.annotations) => {}
                Some(stream) => self.declare(
                    "queues",
                    queue_json(virtual_host, stream, false, &topic.annotations),
                    imported,
                ),
                None if is_reserved(name.as_str()) => {}
                None => {
                    self.declare("exchanges", exchange_json(virtual_host, name.as_str(), topic), imported)
                }
            }
            tokio::task::consume_budget().await;
        }

        for (name, queue) in &catalog.queues {
            if is_declared(&queue.annotations) {
                let auto_delete = queue.config.lifetime.delete_when_unused;
                self.declare(
                    "queues",
                    queue_json(virtual_host, name.as_str(), auto_delete, &queue.annotations),
                    imported,
                );
            }
            tokio::task::consume_budget().await;
        }

        for (source, topic) in &catalog.topics {
            for route in &topic.routes {
                let json = binding_json(virtual_host, source.as_str(), route);
                if imported.parse_binding(Fields(&json)).is_ok_and(|(_, parsed)| parsed == *route) {
                    self.declare("bindings", json, imported);
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    fn declare(&mut self, list: &'static str, json: Json, imported: &mut Wanted<'_>) {
        if imported.add(list, Fields(&json), Object::new(list, "", "")).is_ok() {
            self.push(list, json);
        }
    }

    /// Writes the objects that `imported` lacks, or has with other settings.
    fn add_native_objects(&mut self, vhost: &str, catalog: &Catalog, imported: &Wanted<'_>) {
        let mut objects = Vec::new();

        for (name, topic) in &catalog.topics {
            let is_equal =
                imported.topics.get(name).is_some_and(|imported| imported.new.config == topic.config);
            if !is_equal || !user_annotations(&topic.annotations).is_empty() {
                objects.push(("topics", native::topic_json(name.as_str(), topic)));
            }

            for route in &topic.routes {
                let is_left_out =
                    matches!(route, Route::ToQueue(queue, _) if !catalog.queues.contains_key(queue));
                if !is_left_out && !imported.routes.contains_key(&(name.clone(), route.clone())) {
                    objects.push(native::binding_json(name, route));
                }
            }
        }

        for (name, entry) in &catalog.queues {
            let is_equal =
                imported.queues.get(name).is_some_and(|imported| imported.new.config == entry.config);
            if !is_equal || !user_annotations(&entry.annotations).is_empty() {
                objects.push(("queues", native::queue_json(name.as_str(), entry)));
            }
        }

        for (list, mut json) in objects {
            json["vhost"] = vhost.into();
            self.push_native(list, json);
        }
    }

    fn push(&mut self, list: &str, mut json: Json) {
        if let Some(object) = json.as_object_mut().filter(|_| self.is_for_one_host) {
            object.remove("vhost");
        }

        append(&mut self.file[list], json);
    }

    fn push_native(&mut self, list: &str, mut json: Json) {
        remove_nulls(&mut json);

        append(&mut self.file[NATIVE][list], json);
    }
}

/// The operator policies and limits of a virtual host, which RabbitMQ stores as parameters.
fn parameters_json(virtual_host: &str, settings: &HostSettings) -> Vec<Json> {
    let parameter = |component: &str, name: &str, value: Json| json!({ "vhost": virtual_host, "component": component, "name": name, "value": value });
    let mut parameters = Vec::new();

    for policy in settings.config().policies(PolicyKind::Operator) {
        let mut value = policy_json(virtual_host, policy);
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|field, _| field != "name" && field != "vhost");
        }
        parameters.push(parameter(OPERATOR_POLICY, &policy.name, value));
    }

    let limits = limits_json(settings);
    parameters.extend((!limits.is_empty()).then(|| parameter(HOST_LIMITS, "limits", limits.into())));

    parameters
}

fn append(list: &mut Json, item: Json) {
    match list {
        Json::Array(items) => items.push(item),
        missing => *missing = json!([item]),
    }
}

fn remove_nulls(json: &mut Json) {
    match json {
        Json::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Json::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}
