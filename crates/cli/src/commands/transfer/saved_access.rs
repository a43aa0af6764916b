//! The part of a backup that has the users, roles, quotas and permissions.

use super::migrate::definitions::field;
use crate::output::failure::Failure;
use quorate_client::v1;
use quorate_types::Refusal;
use serde_json::{Map, Value as Json};

const PERMISSIONS: &str = "permissions";
const TOPIC_PERMISSIONS: &str = "topic_permissions";

/// A definitions file without virtual hosts. A backup of only some virtual hosts has only their permissions.
#[derive(Default)]
pub(super) struct SavedAccess(Map<String, Json>);

impl SavedAccess {
    pub(super) fn parse(file: &[u8]) -> Result<Self, Failure> {
        serde_json::from_slice(file).map(Self).map_err(|error| Failure::Refused(Refusal::invalid(error)))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        Json::Object(self.0.clone()).to_string().into_bytes()
    }

    /// Whether the file has the users, roles and quotas of a cluster.
    pub(super) fn has_users(&self) -> bool {
        self.0.contains_key("users")
    }

    /// Whether an import would have nothing to do.
    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(|list| list.as_array().is_some_and(Vec::is_empty))
    }

    /// Removes everything except the permissions for some virtual hosts.
    pub(super) fn keep_only_permissions(&mut self, is_selected: impl Fn(&str) -> bool) {
        self.0.retain(|list, _| [PERMISSIONS, TOPIC_PERMISSIONS].contains(&list.as_str()));
        self.leave_out(|vhost| !is_selected(vhost), "");
    }

    /// Removes the permissions for some virtual hosts, and returns a line of the report for each.
    pub(super) fn leave_out(
        &mut self,
        is_left_out: impl Fn(&str) -> bool,
        reason: &str,
    ) -> Vec<v1::ImportedObject> {
        let mut lines = Vec::new();

        for list in [PERMISSIONS, TOPIC_PERMISSIONS] {
            let Some(Json::Array(permissions)) = self.0.get_mut(list) else { continue };

            let removed = permissions.extract_if(.., |permission| is_left_out(field(permission, "vhost")));
            lines.extend(removed.map(|permission| skipped(&permission, reason)));
        }
        lines
    }

    /// A request to import the file. It overwrites nothing.
    pub(super) fn import_request(&self) -> v1::ImportDefinitionsRequest {
        v1::ImportDefinitionsRequest { file: self.to_bytes().into(), is_restore: true, ..Default::default() }
    }
}

/// Names a permission as the report of an import does.
fn skipped(permission: &Json, reason: &str) -> v1::ImportedObject {
    let user = field(permission, "user");
    let (kind, name) = match permission["exchange"].as_str() {
        Some(exchange) => ("topic permission", format!("{user} on {exchange}")),
        None => ("permission", user.to_owned()),
    };

    v1::ImportedObject {
        action: "skip".to_owned(),
        kind: kind.to_owned(),
        virtual_host: field(permission, "vhost").to_owned(),
        name,
        detail: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fuzz_saved_access() {
        let intact = json!({
            "users": [{ "name": "ann" }],
            "permissions": [{ "user": "ann", "vhost": "shop" }, { "user": "ann", "vhost": "mail" }],
            "topic_permissions": [{ "user": "ann", "vhost": "shop", "exchange": "orders" }],
        });

        quorate_fuzz::run!(|source, seen| {
            seen.count_valid();
            let mut text = intact.to_string().into_bytes();
            source.damage(&mut text);

            let parsed = SavedAccess::parse(&text);
            seen.count_damaged(parsed.is_ok());
            if let Ok(mut access) = parsed {
                access.keep_only_permissions(|vhost| vhost == "shop");

                assert!(!access.has_users());
                assert!(access.leave_out(|_| true, "").iter().all(|line| line.virtual_host == "shop"));
            }
        });
    }
}
