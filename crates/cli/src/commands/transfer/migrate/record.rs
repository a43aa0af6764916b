//! Remembers which objects a migration has imported. Otherwise, an object that was deleted in Quorate would look like a new one.
//!
//! Each run stores its list as a global parameter of RabbitMQ, so that the next run can start on any machine.

use super::api::Api;
use super::definitions::{Definitions, field};
use super::{NAME_PREFIX, fingerprint};
use crate::output::failure::Failure;
use serde_json::json;
use std::collections::BTreeSet;

pub(super) struct ImportRecord {
    /// The path of this migration's parameter. Each value of `--vhost` has its own, so that such runs can be concurrent.
    path: String,
    /// The fingerprints of the objects that any earlier run has imported into this cluster.
    imported: BTreeSet<String>,
}

impl ImportRecord {
    /// Ignores the imports into other clusters, such as a rehearsal.
    pub(super) fn read(definitions: &Definitions, cluster_id: &str, only: Option<&str>) -> Self {
        let prefix = format!("{NAME_PREFIX}{}-", fingerprint(cluster_id));

        let parameters = definitions.list("global_parameters");
        let own = parameters.filter(|parameter| field(parameter, "name").starts_with(&prefix));
        let imported = own.flat_map(|parameter| field(parameter, "value").split_whitespace());

        Self {
            path: format!("global-parameters/{prefix}{}", fingerprint(only.unwrap_or_default())),
            imported: imported.map(str::to_owned).collect(),
        }
    }

    pub(super) fn contains(&self, identity: &str) -> bool {
        self.imported.contains(&fingerprint(identity))
    }

    pub(super) async fn store(&self, api: &Api, identities: &[&String]) -> Result<(), Failure> {
        let fingerprints: Vec<String> = identities.iter().map(|identity| fingerprint(identity)).collect();

        api.put(&self.path, &json!({ "value": fingerprints.join(" ") })).await
    }

    pub(super) async fn delete(&self, api: &Api) -> Result<(), Failure> {
        api.delete(&self.path).await
    }
}
