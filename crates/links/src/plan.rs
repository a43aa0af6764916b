//! The description of a link that should run.

use crate::definition::Definition;
use crate::federation::FederatedExchange;
use quorate_broker::LinkVersion;
use quorate_machine::{Link, LinkId, LinkKey, LinkKind, LinkPause};
use quorate_types::{UserName, VhostName};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A link that should run. The supervisor restarts a link when its plan changes.
#[derive(PartialEq)]
pub(crate) struct Plan {
    pub(crate) key: LinkKey,
    pub(crate) id: LinkId,
    /// The user whose permissions apply. `None` for all permissions.
    pub(crate) owner: Option<UserName>,
    /// The owner of an upstream set that lists another owner's upstream.
    pub(crate) borrower: Option<UserName>,
    pub(crate) is_paused: bool,
    /// Whether the link may be the copy of one that runs elsewhere.
    pub(crate) is_restored: bool,
    /// See [`LinkPause::Imported`].
    pub(crate) is_imported: bool,
    pub(crate) restarts: u32,
    /// The reason if the definition is invalid, for example because a newer version has stored it.
    pub(crate) definition: Result<Definition, String>,
    /// The row that is deleted when the link has finished.
    pub(crate) row: Option<Arc<Link>>,
    /// The row whose changes wait for the link to stop. For a derived link, it is that of the upstream.
    pub(crate) version: Option<LinkVersion>,
    /// Appear in the status.
    pub(crate) labels: BTreeMap<String, String>,
}

impl Plan {
    /// Whether the link has a queue of its own, and may declare it now. The original of a copy still collects the messages of other places.
    pub(crate) fn collects(&self, vhost: &VhostName) -> bool {
        let source = self.definition.as_ref().ok().and_then(Definition::collecting_source);

        source.is_some_and(|source| {
            source.uris.iter().all(|uri| {
                if self.is_restored { uri.is_in(vhost) } else { !self.is_imported || uri.remote.is_none() }
            })
        })
    }

    /// The link of a federated exchange.
    pub(crate) fn exchange(&self) -> Option<&FederatedExchange> {
        if let Ok(Definition::FederatedExchange(link)) = &self.definition { Some(link) } else { None }
    }

    /// The users that must administer the virtual host while the link runs, each with the reason.
    pub(crate) fn administrators(&self) -> Vec<(&UserName, &'static str)> {
        let uses_secrets = self.definition.as_ref().is_ok_and(|definition| definition.summary().uses_secrets);

        let owner = self.owner.iter().filter(|_| uses_secrets).map(|user| (user, "uses a stored secret"));
        owner.chain(self.borrower.iter().map(|user| (user, "uses the upstream of another user"))).collect()
    }

    pub(crate) fn of_row(row: &Arc<Link>) -> Self {
        let json = row.definition.parse().unwrap_or_default();

        Self {
            key: row.key.clone(),
            id: row.id,
            owner: row.owner.clone().filter(|_| row.key.kind != LinkKind::Move),
            borrower: None,
            is_paused: row.is_paused(),
            is_restored: row.is_restored,
            is_imported: row.pause == LinkPause::Imported,
            restarts: row.restarts,
            definition: Definition::parse(row.key.kind, &json).map_err(|refusal| refusal.message),
            row: Some(Arc::clone(row)),
            version: Some(LinkVersion::of(row)),
            labels: BTreeMap::new(),
        }
    }
}
