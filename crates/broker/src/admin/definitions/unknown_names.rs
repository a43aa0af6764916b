//! Names the fields and user tags of a file that have no effect. Most are mistyped, such as `routingKey` for `routing_key`.
//!
//! RabbitMQ accepts them silently, so they do not make a file invalid.

use super::fields::Fields;
use super::file::NATIVE;
use super::host_plan::OPERATOR_POLICY;
use super::identity::Object;
use super::steps::Report;
use quorate_auth::tags;
use std::collections::BTreeMap;

/// The fields of the file, apart from lists of objects. The export of one virtual host also has the [`HOST`] fields.
const FILE: &[&str] = &[
    "rabbit_version",
    "rabbitmq_version",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
    "original_cluster_name",
    "original_vhost_name",
    "explanation",
    "global_parameters",
    NATIVE,
];

const HOST: &[&str] =
    &["name", "limits", "metadata", "description", "tags", "default_queue_type", "protected_from_deletion"];
const POLICY: &[&str] = &["name", "vhost", "pattern", "apply-to", "priority", "definition"];
const QUOTA: &[&str] = &["user", "vhost", "messages_per_second", "bytes_per_second", "streams_max"];

/// The fields that an import reads or RabbitMQ exports, by list. The other lists of the native section refuse unknown fields.
const LISTS: [(&str, &[&str]); 9] = [
    ("vhosts", HOST),
    ("users", &["name", "password", "password_hash", "hashing_algorithm", "tags", "roles", "limits"]),
    ("permissions", &["user", "vhost", "configure", "write", "read"]),
    ("topic_permissions", &["user", "vhost", "exchange", "write", "read"]),
    ("policies", POLICY),
    ("parameters", &["name", "vhost", "component", "value", "paused", "owner"]),
    ("exchanges", &["name", "vhost", "type", "durable", "auto_delete", "internal", "arguments", "settings"]),
    ("queues", &["name", "vhost", "type", "durable", "auto_delete", "arguments", "settings"]),
    ("bindings", &["vhost", "source", "destination", "destination_type", "routing_key", "arguments"]),
];

/// Reports each unknown name once, because a generated file repeats a mistake in thousands of entries.
pub(super) fn report(root: Fields<'_>, report: &mut Report) {
    let mut unknown = UnknownNames::default();

    for (list, known) in LISTS {
        for entry in root.list(list).unwrap_or_default() {
            unknown.add_fields(list, entry, entry, known);

            match list {
                "vhosts" => unknown.add_fields(list, entry, entry.nested("metadata"), HOST),
                "users" => unknown.add_tags(entry),
                "parameters" if entry.label("component") == OPERATOR_POLICY => {
                    unknown.add_fields(list, entry, entry.nested("value"), POLICY);
                }
                _ => {}
            }
        }
    }
    for quota in root.nested(NATIVE).list("quotas").unwrap_or_default() {
        unknown.add_fields("quotas", quota, quota, QUOTA);
    }

    for (name, uses) in unknown.fields {
        let reason = format!("Quorate does not know this field, and ignores it in {}", uses.describe());
        report.ignore(Object::new("field", "", name), reason);
    }
    for (name, uses) in unknown.tags {
        let reason = format!("Quorate does not know this tag, so it grants nothing to {}", uses.describe());
        report.ignore(Object::new("tag", "", name), reason);
    }
    report_fields_of_file(root, report);
}

/// Leaves out the lists, which [`File`](super::file::File) reports.
fn report_fields_of_file(root: Fields<'_>, report: &mut Report) {
    let known = [FILE, HOST, &LISTS.map(|(list, _)| list)].concat();

    for name in unknown_fields(root, &known).filter(|name| !root.0[name].is_array()) {
        report.ignore(Object::new("field", "", name), "Quorate does not know this field of the file");
    }
}

fn unknown_fields<'a>(fields: Fields<'a>, known: &[&str]) -> impl Iterator<Item = &'a str> {
    let names = fields.0.as_object().into_iter().flatten().map(|(name, _)| name.as_str());

    names.filter(|name| !known.contains(name))
}

#[derive(Default)]
struct UnknownNames {
    fields: BTreeMap<String, Uses>,
    tags: BTreeMap<String, Uses>,
}

impl UnknownNames {
    /// `fields` is the entry itself, or an object within it.
    fn add_fields(&mut self, list: &str, entry: Fields<'_>, fields: Fields<'_>, known: &[&str]) {
        for name in unknown_fields(fields, known) {
            let uses = self.fields.entry(format!("{name} of {list}"));
            uses.or_insert_with(|| Uses::starting_at(list, entry)).count += 1;
        }
    }

    fn add_tags(&mut self, user: Fields<'_>) {
        let names = user.words("tags").ok().flatten().unwrap_or_default();

        for name in names.into_iter().filter(|name| !tags::KNOWN.contains(&name.as_str())) {
            self.tags.entry(name).or_insert_with(|| Uses::starting_at("users", user)).count += 1;
        }
    }
}

/// The entries that have one unknown name.
struct Uses {
    first: Object,
    count: usize,
}

impl Uses {
    fn starting_at(list: &str, entry: Fields<'_>) -> Self {
        Self { first: Object::of(list, entry.label("vhost"), entry), count: 0 }
    }

    fn describe(&self) -> String {
        match self.count {
            1 => self.first.to_string(),
            count => format!("{} and {} more", self.first, count - 1),
        }
    }
}
