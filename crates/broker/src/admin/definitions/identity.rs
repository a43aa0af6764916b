//! Says which object an entry of a definitions file describes. The import and the record of applied entries must agree on that.

use super::fields::Fields;
use super::host_plan::OPERATOR_POLICY;
use super::link_plan::link_kind_of;
use quorate_topology::PolicyKind;
use quorate_wire::v1;
use std::fmt::{self, Display};

/// An object of the file, as the report names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(super) virtual_host: String,
    pub(super) kind: String,
    pub(super) name: String,
}

impl Object {
    pub(super) fn new(kind: &str, virtual_host: &str, name: impl Display) -> Self {
        Self { virtual_host: virtual_host.to_owned(), kind: kind.to_owned(), name: name.to_string() }
    }

    pub(super) fn host(name: &str) -> Self {
        Self::new("virtual host", "", name)
    }

    pub(crate) fn reported(line: &v1::ImportedObject) -> Self {
        Self::new(&line.kind, &line.virtual_host, &line.name)
    }

    /// The object of an entry in `list`. Only the entries that an import can move to another virtual host use `virtual_host`.
    pub(super) fn of(list: &str, virtual_host: &str, entry: Fields<'_>) -> Self {
        let [name, user, vhost, component] =
            ["name", "user", "vhost", "component"].map(|key| entry.label(key));

        if let Some([source, destination]) = ends_of_binding(list, virtual_host, entry) {
            let key = entry.label(if list == "bindings" { "routing_key" } else { "filter" });
            return Self::new(
                "binding",
                virtual_host,
                format!("{} to {} with {key:?}", source.name, destination.name),
            );
        }

        match list {
            "vhosts" => Self::host(name),
            "users" => Self::new("user", "", name),
            "roles" => Self::new("role", "", name),
            "quotas" if entry.get("user").is_some() => Self::new("quota", "", format!("user {user}")),
            "quotas" => Self::new("quota", "", format!("vhost {vhost}")),
            "permissions" => Self::new("permission", vhost, user),
            "topic_permissions" => {
                Self::new("topic permission", vhost, format!("{user} on {}", entry.label("exchange")))
            }
            "exchanges" => Self::new("exchange", virtual_host, name),
            "queues" => Self::new("queue", virtual_host, name),
            "policies" => Self::new("policy", virtual_host, name),
            "parameters" if component == OPERATOR_POLICY => Self::new("operator policy", virtual_host, name),
            "parameters" if link_kind_of(component).is_some() => Self::new(component, virtual_host, name),
            "parameters" => Self::new("parameter", virtual_host, format!("{component} {name}")),
            _ => Self::new("object", "", format!("{name} in {list}")),
        }
    }

    /// The objects that must not be created again without the object of an entry.
    pub(super) fn parents_of(list: &str, virtual_host: &str, entry: Fields<'_>) -> Vec<Self> {
        let mut parents = vec![Self::host(virtual_host), Self::new("user", "", entry.label("user"))];

        parents.extend(ends_of_binding(list, virtual_host, entry).into_iter().flatten());
        if list == "topic_permissions" {
            parents.push(Self::of("permissions", virtual_host, entry));
        }
        parents.retain(|parent| !parent.name.is_empty());
        parents
    }

    /// The virtual host that stores this object. It is empty for the objects of the whole cluster.
    pub(crate) fn home(&self) -> &str {
        match self.kind.as_str() {
            "virtual host" => &self.name,
            _ if self.is_access() => "",
            _ => &self.virtual_host,
        }
    }

    pub(super) fn is_access(&self) -> bool {
        ["user", "role", "permission", "topic permission"].contains(&self.kind.as_str())
    }

    pub(crate) fn is_policy(&self) -> bool {
        self.policy_kind().is_some()
    }

    pub(super) fn policy_kind(&self) -> Option<PolicyKind> {
        match self.kind.as_str() {
            "policy" => Some(PolicyKind::User),
            "operator policy" => Some(PolicyKind::Operator),
            _ => None,
        }
    }

    /// Whether a skipped entry gets further attempts. Creating such an object later removes no message, and admits no user.
    pub(super) fn may_wait(&self) -> bool {
        self.is_topology() || self.kind == "topic permission"
    }

    /// Whether messages could go nowhere without this object.
    pub(super) fn is_topology(&self) -> bool {
        ["virtual host", "queue", "exchange", "binding"].contains(&self.kind.as_str())
    }
}

impl Display for Object {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the {} {:?}", self.kind, self.name)?;

        if self.virtual_host.is_empty() { Ok(()) } else { write!(formatter, " in {:?}", self.virtual_host) }
    }
}

/// The source and the destination, if the entry is a binding.
fn ends_of_binding(list: &str, virtual_host: &str, entry: Fields<'_>) -> Option<[Object; 2]> {
    let end = |kind, key| Object::new(kind, virtual_host, entry.label(key));

    match list {
        "bindings" => {
            let kind = entry.0["destination_type"].as_str().unwrap_or("queue");
            Some([end("exchange", "source"), end(kind, "destination")])
        }
        "queue_bindings" => Some([end("exchange", "topic"), end("queue", "queue")]),
        "topic_bindings" => Some([end("exchange", "from"), end("exchange", "to")]),
        _ => None,
    }
}
