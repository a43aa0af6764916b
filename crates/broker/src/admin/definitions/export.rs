//! Writes a definitions file.
//!
//! Queues, exchanges and bindings are written in RabbitMQ's format, so that RabbitMQ can import them. It ignores the field
//! `settings`, which has the changes since an object was declared.

use super::access_plan::Access;
use super::fields::Fields;
use super::file::{NATIVE, NATIVE_FORMAT};
use super::host_plan::{HOST_LIMITS, OPERATOR_POLICY};
use super::link_plan::exported_json;
use super::native::{self};
use super::objects::limits_json;
use super::objects::{RABBITMQ_VERSION, binding_json, host_json, object_json};
use super::policies::policy_json;
use super::users::{permissions_json, topic_permissions_json, user_json};
use super::wanted::parse_binding;
use crate::admin::access::role_to_proto;
use crate::admin::link_admin::LinkAdmin;
use crate::admin::links::{self, LinkList, Secrets};
use crate::admin::read_system;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::listing::source::unless_deleted;
use crate::data::gateway::Gateway;
use crate::vhost::host_settings::HostSettings;
use quorate_machine::{System, VhostView};
use quorate_topology::{
    Declaration, Family, ObjectType, PolicyKind, Route, is_collecting_queue, is_reserved, is_stream_topic,
    stream_name, table,
};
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
    admin: &LinkAdmin,
    request: &v1::ExportDefinitionsRequest,
) -> Result<v1::ExportDefinitionsResponse, Refusal> {
    let mut export = Export::new(request.virtual_host.is_some());

    if let Some(virtual_host) = &request.virtual_host {
        let view = gateway.vhost(virtual_host).await?;
        export.add_vhost(view.name.as_str(), read_vhost(gateway, admin, &view).await?).await;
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
        for view in read_system(gateway, System::usable_vhosts).await? {
            let vhost = view.name.as_str();
            if let Some(contents) =
                unless_deleted(gateway, vhost, || read_vhost(gateway, admin, &view)).await?
            {
                export.add_vhost(vhost, contents).await;
            }
        }
    }

    Ok(export.into_response())
}

type Contents = (Catalog, HostSettings, LinkList);

async fn read_vhost(gateway: &Gateway, admin: &LinkAdmin, view: &VhostView) -> Result<Contents, Refusal> {
    let catalog = Catalog::fetch(gateway, view.name.as_str(), Names::All, Names::All).await?;
    let settings = Catalog::fetch_settings(gateway, view.name.as_str()).await?;

    Ok((catalog, settings, links::fetch(admin, view.group, Secrets::Shown).await?))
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

    async fn add_vhost(&mut self, vhost: &str, (mut catalog, settings, list): Contents) {
        // No client could use an exclusive or server-named queue after an import. An imported link declares its own queue.
        catalog.queues.retain(|name, queue| {
            queue.config.lifetime.owner.is_none()
                && !queue.config.queue_type.is_internal()
                && !is_reserved(name.as_str())
                && !is_collecting_queue(name.as_str())
        });

        self.add_host(vhost, &settings);

        for parameter in list.links.iter().filter_map(|link| exported_json(vhost, link)) {
            self.push("parameters", parameter);
        }

        self.add_objects(vhost, &catalog).await;
        self.add_bindings(vhost, &catalog).await;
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

    async fn add_objects(&mut self, vhost: &str, catalog: &Catalog) {
        for (name, topic) in &catalog.topics {
            let name = name.as_str();
            let json = declaration_json(
                vhost,
                stream_name(name).unwrap_or(name),
                Family::of_topic(name),
                &topic.declaration,
            );
            let is_changed = Declaration::of_standard_exchange(name)
                .is_some_and(|standard| standard.current != topic.declaration.current);

            if is_stream_topic(name) {
                self.push("queues", json);
            } else if !is_reserved(name) || is_changed {
                self.push("exchanges", json);
            }
            tokio::task::consume_budget().await;
        }

        for (name, queue) in &catalog.queues {
            self.push("queues", declaration_json(vhost, name.as_str(), Family::Queue, &queue.declaration));
            tokio::task::consume_budget().await;
        }
    }

    /// A binding goes into the native section if the type of its topic would give it another meaning.
    async fn add_bindings(&mut self, vhost: &str, catalog: &Catalog) {
        for (source, topic) in &catalog.topics {
            for route in &topic.routes {
                if matches!(route, Route::ToQueue(queue, _) if !catalog.queues.contains_key(queue)) {
                    continue;
                }

                let (Route::ToQueue(_, selector) | Route::ToTopic(_, selector)) = route;
                let json = binding_json(vhost, source.as_str(), route);
                let imported =
                    parse_binding(Fields(&json)).and_then(|binding| binding.selector(topic.config.kind));
                if imported.as_ref() == Ok(selector) {
                    self.push("bindings", json);
                } else {
                    let (list, mut json) = native::binding_json(source, route);
                    json["vhost"] = vhost.into();
                    self.push_native(list, json);
                }
                tokio::task::consume_budget().await;
            }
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

/// The object as it was first declared, and the `settings` in which it differs from that.
fn declaration_json(vhost: &str, name: &str, family: Family, declaration: &Declaration) -> Json {
    let type_key = table::QUEUE_TYPE.key;
    let type_name = declaration.type_name(family);
    let is_standard = declaration.object_type(family) == ObjectType::Standard;

    // RabbitMQ has no standard queues, and a missing type would be the default of the importing virtual host.
    let annotations = declaration.current.filtered(|key| family.setting(key).is_none());
    let declared = Declaration::new(
        &declaration.first.changed_by(&annotations).with(type_key, (!is_standard).then_some(type_name)),
    );
    let changes = declared.current.changes_to(&declaration.current.clone().with(type_key, type_name));

    let mut json = object_json(vhost, name, family, &declared);
    if !changes.is_empty() || is_reserved(name) {
        json["settings"] = changes.to_json().into();
    }
    json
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
