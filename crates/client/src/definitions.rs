//! [`Client`] methods that export and import definitions: everything except messages.
//!
//! The users of a large cluster do not fit into one request or response, so they are sent in parts.

use crate::client::Client;
use crate::error::CallError;
use bytes::Bytes;
use quorate_types::Refusal;
use quorate_wire::v1;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The least time for an export, which reads every virtual host.
const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// An import of 1,000 virtual hosts takes minutes. A second attempt would report only the objects that it has created itself.
const IMPORT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The lists of a file that grow with the number of users, each with the field that names the user.
const USER_LISTS: [(&str, &str); 3] =
    [("users", "name"), ("permissions", "user"), ("topic_permissions", "user")];

/// The fields that select the algorithm of a hash that names none.
const VERSION_FIELDS: [&str; 2] = ["rabbit_version", "rabbitmq_version"];

/// A file up to this size is imported as it is. The users of a larger one are split into parts of about this size.
const PART_BYTES: usize = 2 << 20;

/// Leaves room for the other fields in the largest request.
const FILE_BYTES_MAX: usize = 19 << 20;

impl Client {
    /// Returns a definitions file, which is JSON. Apart from the users and their permissions, it can have 18 MiB.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, `VHOST_NOT_FOUND`, or no answer.
    pub async fn export_definitions(
        &self,
        request: v1::ExportDefinitionsRequest,
    ) -> Result<Bytes, CallError> {
        let client = if request.access_only {
            self.clone()
        } else {
            self.with_timeout(self.options.call_timeout.max(TIMEOUT_MIN))
        };

        let mut parts = Vec::new();
        let mut users_after = Some(String::new());
        while users_after.is_some() {
            let request = v1::ExportDefinitionsRequest { users_after, ..request.clone() };
            let response =
                client.call(request, async |node, r| node.definitions().export_definitions(r).await).await?;

            parts.push(response.file);
            users_after = response.next_users_after;
        }

        join(&parts).map_err(|error| {
            CallError::Refused(Refusal::invalid(format_args!("the node sent invalid definitions: {error}")))
        })
    }

    /// Imports a definitions file, and reports what has changed and what was skipped. The changes are durable when this returns.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `WOULD_DELETE_MESSAGES` and `PERMISSION_DENIED` change nothing, unless the file has more
    /// than 2 MiB of users: they then follow in separate requests. After such an error or a timeout, a part of the file may be imported, and
    /// you can repeat the call.
    pub async fn import_definitions(
        &self,
        request: v1::ImportDefinitionsRequest,
    ) -> Result<v1::ImportDefinitionsResponse, CallError> {
        let mut client = self.clone();
        Arc::make_mut(&mut client.options).attempt_timeout = IMPORT_ATTEMPT_TIMEOUT;

        let mut report = v1::ImportDefinitionsResponse::default();
        let parts = request.virtual_host.is_none().then(|| split(&request.file, PART_BYTES)).flatten();
        // The cluster recognizes the definitions file of its nodes only as a whole.
        let parts = parts.filter(|parts| parts.len() > 2 || request.file.len() > FILE_BYTES_MAX);

        for (index, file) in parts.unwrap_or_else(|| vec![request.file.clone()]).into_iter().enumerate() {
            if file.len() > FILE_BYTES_MAX {
                let text = format!(
                    "apart from its users, the file is larger than {} MiB: split it by virtual host",
                    FILE_BYTES_MAX >> 20
                );
                return Err(CallError::Refused(Refusal::invalid(text)));
            }

            let request = v1::ImportDefinitionsRequest { file, ..request.clone() };
            let part =
                client.call(request, async |node, r| node.definitions().import_definitions(r).await).await?;

            // Every part repeats the roles.
            report
                .objects
                .extend(part.objects.into_iter().filter(|object| index == 0 || object.kind != "role"));
            report.removed_messages += part.removed_messages;
            report.missing_objects += part.missing_objects;
        }

        report.objects.sort_by_key(|object| object.action == "skip");
        Ok(report)
    }
}

/// Adds the users of the later parts to the first.
fn join(parts: &[Bytes]) -> serde_json::Result<Bytes> {
    let [first, later @ ..] = parts else { return Ok(Bytes::new()) };
    if later.is_empty() {
        return Ok(first.clone());
    }

    let mut file: Map<String, Json> = serde_json::from_slice(first)?;
    for part in later {
        let mut part: Map<String, Json> = serde_json::from_slice(part)?;

        for (list, _) in USER_LISTS {
            if let (Some(Json::Array(all)), Some(Json::Array(more))) =
                (file.get_mut(list), part.get_mut(list))
            {
                all.append(more);
            }
        }
    }
    Ok(Json::Object(file).to_string().into())
}

/// Splits a file into one without users, and others with whole users and their permissions. `None` if the file is small, or if it
/// is invalid, which the node then explains.
fn split(text: &[u8], part_bytes: usize) -> Option<Vec<Bytes>> {
    let mut file: Map<String, Json> =
        (text.len() > part_bytes).then(|| serde_json::from_slice(text).ok())??;

    let mut by_user: BTreeMap<String, Vec<(&str, Json)>> = BTreeMap::new();
    for (list, field) in USER_LISTS {
        for item in file.get_mut(list).and_then(Json::as_array_mut).map(std::mem::take).unwrap_or_default() {
            by_user
                .entry(item[field].as_str().unwrap_or_default().to_owned())
                .or_default()
                .push((list, item));
        }
    }

    let mut empty: Map<String, Json> =
        USER_LISTS.iter().map(|(list, _)| ((*list).to_owned(), Json::Array(Vec::new()))).collect();
    empty.extend(
        VERSION_FIELDS.iter().filter_map(|field| Some(((*field).to_owned(), file.get(*field)?.clone()))),
    );

    // In a dry run, the first part creates no role that the users of a later one could have.
    if let Some(roles) = file.get("quorate").and_then(|native| native.get("roles")) {
        empty.insert("quorate".to_owned(), json!({ "roles": roles }));
    }

    let mut parts = vec![Json::Object(file).to_string().into()];
    let mut users = by_user.into_values().peekable();
    while users.peek().is_some() {
        let mut part = empty.clone();
        let mut bytes = 0;

        while let Some(items) = users.next_if(|_| bytes < part_bytes) {
            for (list, item) in items {
                bytes += item.to_string().len();
                part.get_mut(list)?.as_array_mut()?.push(item);
            }
        }
        parts.push(Json::Object(part).to_string().into());
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_definition_parts() {
        let intact = json!({
            "users": [{ "name": "ann" }, { "name": "bob" }],
            "permissions": [{ "user": "bob" }],
            "topic_permissions": [{ "user": "ann" }],
        });
        let entries = |text: &[u8]| {
            let file: Json = serde_json::from_slice(text).unwrap();
            USER_LISTS.map(|(list, _)| file[list].as_array().map(Vec::len))
        };

        quorate_fuzz::run!(|source, seen| {
            seen.count_valid();
            let mut text = intact.to_string().into_bytes();
            source.damage(&mut text);

            let parts = split(&text, 1 + source.below(40));
            seen.count_damaged(parts.is_some());
            if let Some(parts) = parts {
                assert_eq!(entries(&join(&parts).unwrap()), entries(&text));
            }
        });
    }

    #[test]
    fn parts_keep_each_user_with_its_permissions_and_roles_and_join_again() {
        let list = |field: &str| (10..99).map(|user| json!({ field: format!("u{user}") })).collect::<Json>();
        let file = json!({
            "rabbit_version": "3.5.0",
            "queues": [{ "name": "orders" }],
            "quorate": { "roles": [{ "name": "device" }], "quotas": [] },
            "users": list("name"),
            "permissions": list("user"),
            "topic_permissions": list("user"),
        });

        let parts = split(file.to_string().as_bytes(), 500).unwrap();
        assert!(parts.len() > 5);
        for part in &parts[1..] {
            let part: Json = serde_json::from_slice(part).unwrap();
            assert_eq!(part["users"][0]["name"], part["topic_permissions"][0]["user"]);
            assert_eq!(part["quorate"], json!({ "roles": [{ "name": "device" }] }));
            assert_eq!((&part["rabbit_version"], part.get("queues")), (&file["rabbit_version"], None));
        }
        assert_eq!(join(&parts).unwrap(), file.to_string());
    }
}
