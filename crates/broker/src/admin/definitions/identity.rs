//! Says which object an entry of a definitions file describes.

use super::fields::Fields;
use super::host_plan::OPERATOR_POLICY;
use super::link_plan::link_kind_of;
use std::fmt::{self, Display};

/// An object of the file, as the report names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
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

    /// The object of an entry in `list`. Only the entries that an import can move to another virtual host use `virtual_host`.
    pub(super) fn of(list: &str, virtual_host: &str, entry: Fields<'_>) -> Self {
        let [name, user, vhost, component] =
            ["name", "user", "vhost", "component"].map(|key| entry.label(key));

        if let Some([source, destination]) = ends_of_binding(list, entry) {
            let key = entry.label(if list == "bindings" { "routing_key" } else { "filter" });
            return Self::new("binding", virtual_host, format!("{source} to {destination} with {key:?}"));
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
fn ends_of_binding<'a>(list: &str, entry: Fields<'a>) -> Option<[&'a str; 2]> {
    let keys = match list {
        "bindings" => ["source", "destination"],
        "queue_bindings" => ["topic", "queue"],
        "topic_bindings" => ["from", "to"],
        _ => return None,
    };

    Some(keys.map(|key| entry.label(key)))
}
