//! Selects the part of RabbitMQ's definitions that the migration imports.

use super::api::Api;
use super::delivery_limits::is_override;
use crate::output::failure::Failure;
use quorate_client::{Client, v1};
use quorate_topology::is_collecting_queue;
use quorate_types::Refusal;
use quorate_types::mqtt::SESSION_PREFIX;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// RabbitMQ's export of all virtual hosts. It contains password hashes and the passwords of shovels.
pub(crate) struct Definitions(pub(super) Json);

/// The objects that a migration imports.
pub(crate) struct Selection<'a> {
    pub(crate) virtual_hosts: BTreeSet<&'a str>,
    /// Whether to include the users that have no permission in these virtual hosts.
    pub(crate) has_all_users: bool,
    /// The user as which the command is logged in to Quorate. A new password would lock the command out.
    pub(crate) own_user: &'a str,
}

impl Definitions {
    pub(super) async fn fetch(api: &Api) -> Result<Self, Failure> {
        Ok(Self(api.get("definitions").await?))
    }

    /// The definitions of Quorate.
    pub(crate) async fn export(client: &Client) -> Result<Self, Failure> {
        let file = client.export_definitions(Default::default()).await?;

        serde_json::from_slice(&file).map(Self).map_err(|error| Failure::Refused(Refusal::invalid(error)))
    }

    pub(super) fn virtual_hosts(&self) -> BTreeSet<&str> {
        self.list("vhosts").map(|host| field(host, "name")).collect()
    }

    pub(crate) fn hosts_with_queues(&self) -> BTreeSet<&str> {
        self.list("queues").map(|queue| field(queue, "vhost")).collect()
    }

    /// Whether RabbitMQ stores the user, and lets it read no queue of the virtual host.
    pub(super) fn denies_reading(&self, user: &str, virtual_host: &str) -> bool {
        let mut permissions = self.list("permissions").filter(|item| item["user"] == user);

        self.list("users").any(|item| item["name"] == user)
            && !permissions.any(|item| item["vhost"] == virtual_host && item["read"] != "")
    }

    /// Whether RabbitMQ has version 4.3 or later, in which `basic.nack` does not count towards a delivery limit.
    pub(super) fn has_free_nacks(&self) -> bool {
        let mut numbers = field(&self.0, "rabbit_version").split('.').map_while(|part| part.parse().ok());

        numbers.next().zip(numbers.next()) >= Some((4_u32, 3))
    }

    /// Whether the selection would include its own user.
    pub(super) fn leaves_out_own_user(&self, selection: &Selection<'_>) -> bool {
        self.users(selection).contains(selection.own_user)
    }

    /// Leaves out the auto-delete queues, which their applications declare. A copy that nobody consumes would grow forever.
    pub(crate) fn select(&self, selection: &Selection<'_>) -> Json {
        let is_selected = |item: &Json| selection.virtual_hosts.contains(field(item, "vhost"));
        let mut users = self.users(selection);
        users.remove(selection.own_user);

        let temporary = self.list("queues").filter(|queue| belongs_to_client(queue));
        let temporary: BTreeSet<_> =
            temporary.map(|queue| (field(queue, "vhost"), field(queue, "name"))).collect();
        let has_temporary_queue = |binding: &Json| {
            bound_queue(binding).is_some_and(|queue| temporary.contains(&(field(binding, "vhost"), queue)))
        };
        let is_permitted = |item: &Json| is_selected(item) && users.contains(field(item, "user"));
        let is_original = |item: &Json| is_selected(item) && !is_override(field(item, "name"));

        json!({
            "rabbit_version": self.0["rabbit_version"],
            "vhosts": self.filter("vhosts", |host| selection.virtual_hosts.contains(field(host, "name"))),
            "users": self.filter("users", |user| users.contains(field(user, "name"))),
            "permissions": self.filter("permissions", is_permitted),
            "topic_permissions": self.filter("topic_permissions", is_permitted),
            "policies": self.filter("policies", is_original),
            "parameters": self.filter("parameters", is_original),
            "exchanges": self.filter("exchanges", is_selected),
            "queues": self.filter("queues", |queue| is_selected(queue) && !belongs_to_client(queue)),
            "bindings": self.filter("bindings", |binding| is_selected(binding) && !has_temporary_queue(binding)),
        })
    }

    fn users(&self, selection: &Selection<'_>) -> BTreeSet<&str> {
        if selection.has_all_users {
            return self.list("users").map(|user| field(user, "name")).collect();
        }

        let permissions =
            self.filter("permissions", |item| selection.virtual_hosts.contains(field(item, "vhost")));
        permissions.into_iter().map(|permission| field(permission, "user")).collect()
    }

    pub(super) fn list(&self, name: &str) -> impl Iterator<Item = &Json> + use<'_> {
        self.0[name].as_array().into_iter().flatten()
    }

    fn filter(&self, name: &str, is_wanted: impl Fn(&Json) -> bool) -> Vec<&Json> {
        self.list(name).filter(|item| is_wanted(item)).collect()
    }
}

/// The objects of a file, each with the name of its list, by an identity that does not depend on their settings.
pub(super) type Objects = BTreeMap<String, (String, Json)>;

pub(super) fn objects_of(file: &Json) -> Objects {
    let lists =
        file.as_object().into_iter().flatten().filter_map(|(list, items)| Some((list, items.as_array()?)));

    lists
        .flat_map(|(list, items)| {
            items.iter().map(|item| (identity(list, item), (list.clone(), item.clone())))
        })
        .collect()
}

/// Removes the known objects from a file.
pub(super) fn without(mut file: Json, known: &Objects) -> Json {
    for (list, items) in file.as_object_mut().into_iter().flatten() {
        if let Json::Array(items) = items {
            items.retain(|item| !known.contains_key(&identity(list, item)));
        }
    }
    file
}

/// Returns a file with only these lists of `file`.
pub(crate) fn only_lists(file: &Json, lists: &[&str]) -> Json {
    lists.iter().map(|list| (*list, file[list].clone())).collect()
}

/// Removes the objects that Quorate already has from a file, so that an import overwrites nothing. A virtual host without queues
/// counts as new.
pub(crate) async fn only_new(client: &Client, file: Json) -> Result<Json, Failure> {
    let mut existing = Definitions::export(client).await?;

    let used = existing.hosts_with_queues();
    existing.0["vhosts"] = json!(existing.filter("vhosts", |host| used.contains(field(host, "name"))));
    Ok(without(file, &objects_of(&existing.0)))
}

/// The users to which a file gives permissions, although it does not create them.
pub(super) fn existing_users_with_permissions(file: &Json) -> BTreeSet<&str> {
    let names = |list: &str, name: &'static str| {
        BTreeSet::from_iter(file[list].as_array().into_iter().flatten().map(|item| field(item, name)))
    };

    &names("permissions", "user") - &names("users", "name")
}

fn identity(list: &str, item: &Json) -> String {
    if list == "bindings" {
        return item.to_string();
    }
    format!("{list} {:?}", ["vhost", "component", "name", "user", "exchange"].map(|name| field(item, name)))
}

/// Whether a client creates the queue when it connects.
fn belongs_to_client(queue: &Json) -> bool {
    queue["auto_delete"] == true
        || field(queue, "name").starts_with(SESSION_PREFIX)
        || is_collecting_queue(field(queue, "name"))
}

/// Imports a selection. Its shovels and upstreams are paused, because RabbitMQ still runs them.
pub(crate) async fn import(
    client: &Client,
    file: &Json,
    dry_run: bool,
) -> Result<v1::ImportDefinitionsResponse, Failure> {
    let request = v1::ImportDefinitionsRequest {
        file: file.to_string().into(),
        dry_run,
        pause_links: true,
        ..Default::default()
    };

    Ok(client.import_definitions(request).await?)
}

pub(crate) fn field<'a>(object: &'a Json, name: &str) -> &'a str {
    object[name].as_str().unwrap_or_default()
}

/// The name of a queue, or of the queue to which a binding leads.
pub(super) fn queue_of<'a>(list: &str, object: &'a Json) -> Option<&'a str> {
    if list == "queues" { Some(field(object, "name")) } else { bound_queue(object) }
}

fn bound_queue(binding: &Json) -> Option<&str> {
    (binding["destination_type"] == "queue").then(|| field(binding, "destination"))
}
