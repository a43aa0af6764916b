//! Splits a definitions file by virtual host.

use super::fields::Fields;
use super::identity::Object;
use super::steps::Report;
use quorate_auth::Digest;
use quorate_types::{Refusal, VhostName};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// The section for what RabbitMQ's format cannot express, and the version of that section.
pub(super) const NATIVE: &str = "quorate";
pub(super) const NATIVE_FORMAT: u32 = 1;

/// The lists whose objects belong to a virtual host: in RabbitMQ's format, and in the native section.
const HOST_LISTS: [&str; 5] = ["parameters", "policies", "exchanges", "queues", "bindings"];
const NATIVE_LISTS: [&str; 2] = ["queue_bindings", "topic_bindings"];

/// The lists whose objects belong to the whole cluster.
const CLUSTER_LISTS: [&str; 3] = ["users", "permissions", "topic_permissions"];
const NATIVE_CLUSTER_LISTS: [&str; 2] = ["roles", "quotas"];

/// The objects of a file that an import considers.
pub(super) struct File<'a> {
    pub(super) virtual_hosts: BTreeMap<&'a str, Part<'a>>,
    pub(super) cluster: Part<'a>,
    /// The digest of the password hashes that name none.
    pub(super) default_digest: Digest,
}

/// Objects by the name of their list.
#[derive(Default)]
pub(super) struct Part<'a> {
    lists: BTreeMap<&'static str, Vec<Fields<'a>>>,
    /// Whether the virtual host is created if it is missing. A name that only an object mentions is probably mistyped.
    pub(super) is_listed: bool,
}

impl<'a> Part<'a> {
    pub(super) fn list(&self, name: &str) -> Vec<Fields<'a>> {
        self.lists.get(name).cloned().unwrap_or_default()
    }

    fn push(&mut self, list: &'static str, item: Fields<'a>) {
        self.lists.entry(list).or_default().push(item);
        self.is_listed |= list == "vhosts";
    }
}

impl<'a> File<'a> {
    /// With a `target`, all objects go into that virtual host. If the file has several virtual hosts, only the objects of the
    /// target are taken.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a list is not a list, or if the file needs a target and has none.
    pub(super) fn new(json: &'a Json, target: Option<&'a str>, report: &mut Report) -> Result<Self, Refusal> {
        let root = Fields(json);
        let native = root.nested(NATIVE);
        if root.get(NATIVE).is_some_and(|section| !section.is_object()) {
            return Err(Refusal::invalid(format!("{NATIVE} must be an object")));
        }
        if native.integer("format")?.is_some_and(|format: u32| format > NATIVE_FORMAT) {
            return Err(Refusal::invalid("a newer version of Quorate wrote this file: upgrade the nodes"));
        }

        let mut file = Self {
            virtual_hosts: split_by_host(root, target)?,
            cluster: Part::default(),
            default_digest: default_digest(root),
        };
        for (section, lists) in [(root, &CLUSTER_LISTS[..]), (native, &NATIVE_CLUSTER_LISTS)] {
            for list in lists {
                section.list(list)?.into_iter().for_each(|item| file.cluster.push(list, item));
            }
        }

        for parameter in root.list("global_parameters")? {
            report.ignore(
                Object::new("global parameter", "", parameter.label("name")),
                "Quorate has no global parameters",
            );
        }
        report_unknown_lists(
            root,
            &[&HOST_LISTS[..], &CLUSTER_LISTS, &["vhosts", "global_parameters", "tags"]].concat(),
            report,
        );
        report_unknown_lists(native, &[&NATIVE_LISTS[..], &NATIVE_CLUSTER_LISTS].concat(), report);

        match target {
            Some(target) => file.restrict_to(target, report),
            None => file.report_objects_without_host(root, report)?,
        }

        Ok(file)
    }

    fn restrict_to(&mut self, target: &'a str, report: &mut Report) {
        const REASON: &str = "the import is for one virtual host";

        let mut hosts = std::mem::take(&mut self.virtual_hosts);
        let own = if hosts.len() == 1 { hosts.pop_first() } else { hosts.remove_entry(target) };
        self.virtual_hosts.insert(target, Part { is_listed: true, ..own.unwrap_or_default().1 });

        for name in hosts.keys() {
            report.skip(Object::host(name), REASON);
        }
        for list in std::mem::take(&mut self.cluster).lists.keys() {
            report.skip(Object::new("list", "", list), REASON);
        }
    }

    fn report_objects_without_host(&mut self, root: Fields<'_>, report: &mut Report) -> Result<(), Refusal> {
        let Some(part) = self.virtual_hosts.remove("") else { return Ok(()) };
        if root.get("vhosts").is_none()
            && self.virtual_hosts.values().all(|other| other.list("queues").is_empty())
        {
            return Err(Refusal::invalid(
                "the objects in this file name no virtual host: choose one with --vhost, or use /api/definitions/VHOST",
            ));
        }

        for (list, items) in part.lists {
            for item in items {
                report.skip(Object::of(list, "", item), "it names no virtual host");
            }
        }

        Ok(())
    }
}

/// Objects of RabbitMQ's format without a virtual host belong to `target`, or else to the empty name.
fn split_by_host<'a>(
    root: Fields<'a>,
    target: Option<&'a str>,
) -> Result<BTreeMap<&'a str, Part<'a>>, Refusal> {
    let native = root.nested(NATIVE);
    let mut hosts: BTreeMap<&str, Part<'_>> = BTreeMap::new();
    let mut push = |host: &'a str, list, item| hosts.entry(host).or_default().push(list, item);

    // The export of one virtual host has no list of them. Some versions of RabbitMQ leave the old name in its policies.
    let forced = target.filter(|_| root.get("vhosts").is_none());

    if let Some(host) = forced {
        // The metadata and the limits of that virtual host are fields of the file itself.
        push(host, "vhosts", root);
    }
    for item in root.list("vhosts")? {
        push(item.label("name"), "vhosts", item);
    }
    for list in HOST_LISTS {
        for item in root.list(list)? {
            push(forced.or(item.0["vhost"].as_str()).or(target).unwrap_or_default(), list, item);
        }
    }

    for list in NATIVE_LISTS {
        for item in native.list(list)? {
            let vhost = item.optional_text("vhost")?.unwrap_or(VhostName::DEFAULT);
            push(forced.unwrap_or(vhost), list, item);
        }
    }

    Ok(hosts)
}

fn report_unknown_lists(section: Fields<'_>, known: &[&str], report: &mut Report) {
    for (name, value) in section.0.as_object().into_iter().flatten() {
        if !known.contains(&name.as_str()) && value.as_array().is_some_and(|items| !items.is_empty()) {
            report.ignore(Object::new("list", "", name), "Quorate does not know this list");
        }
    }
}

/// RabbitMQ used MD5 before version 3.6.
fn default_digest(root: Fields<'_>) -> Digest {
    let version = root
        .get("rabbit_version")
        .or(root.get("rabbitmq_version"))
        .and_then(Json::as_str)
        .unwrap_or_default();
    let numbers: Vec<u32> = version.split('.').take(2).map_while(|number| number.parse().ok()).collect();

    if matches!(numbers[..], [0..=2, _] | [3, 0..=5]) { Digest::Md5 } else { Digest::Sha256 }
}
