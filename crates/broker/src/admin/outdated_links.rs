//! Lets a change wait for the links that it stops. They would otherwise still move messages that are published after the answer.

use crate::admin::link_admin::LinkAdmin;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::vhost::links::{LinkStatus, LinkSyntax, LinkVersion, VhostLinks};
use quorate_machine::{Link, LinkKind};
use quorate_topology::Upstreams;
use quorate_types::{GroupId, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a change waits for its links to stop. A link that takes longer only finishes the messages in flight. Clients try another
/// node after 5 s.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// Half of the time in which the leader notices a change.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The labels that name the object and the upstream of a link that federation has derived.
const EXCHANGE: &str = "exchange";
const QUEUE: &str = "queue";
const UPSTREAM: &str = "upstream";

/// The current federation settings of a virtual host.
struct Federation<'a> {
    /// The upstreams of each federated object, by its label and its name.
    objects: BTreeMap<(&'a str, &'a str), Upstreams>,
    /// The members of each upstream set.
    sets: BTreeMap<&'a str, Vec<String>>,
}

/// Waits until no link of a virtual host runs with a former definition, or for a policy that no longer applies. Also waits
/// until each link collects the messages of its exchange.
///
/// The change is already durable, so a failure to see its effect is no error.
pub(crate) async fn wait_until_stopped(admin: &LinkAdmin, vhost: &str, group: GroupId) {
    let stopped = async {
        while any_runs(admin, vhost, group).await.unwrap_or(false) {
            sleep(STOP_CHECK_INTERVAL).await;
        }
    };

    timeout(STOP_WAIT_MAX, Box::pin(stopped)).await.ok();
}

async fn any_runs(admin: &LinkAdmin, vhost: &str, group: GroupId) -> Result<bool, Refusal> {
    let links = admin.query(group).await?;
    if links.runs_former_version() || links.has_unprepared(admin.services.syntax) {
        return Ok(true);
    }

    let statuses = links.reports.iter().map(|report| &report.status);
    let derived: Vec<_> =
        statuses.filter(|status| status.runs_for.is_some() && status.labels.contains_key(UPSTREAM)).collect();
    let upstreams =
        Vec::from_iter(links.rows.iter().filter(|row| row.key.kind == LinkKind::FederationUpstream));
    if upstreams.is_empty() {
        return Ok(false);
    }

    let catalog = Catalog::fetch(&admin.gateway, vhost, Names::All, names(&derived, QUEUE)).await?;
    let federation = Federation::new(admin.services.syntax, &links, &catalog);
    Ok(!derived.iter().all(|status| federation.selects(status))
        || upstreams.iter().any(|row| federation.has_unprepared(row, &links)))
}

fn names(links: &[&LinkStatus], label: &str) -> Names {
    Names::of(links.iter().filter_map(|link| link.labels.get(label)).map(String::as_str))
}

impl<'a> Federation<'a> {
    fn new(syntax: LinkSyntax, links: &'a VhostLinks, catalog: &'a Catalog) -> Self {
        let exchanges =
            catalog.topics.iter().map(|(name, topic)| ((EXCHANGE, name.as_str()), &topic.declaration));
        let queues = catalog.queues.iter().map(|(name, queue)| ((QUEUE, name.as_str()), &queue.declaration));
        let objects = exchanges
            .chain(queues)
            .filter_map(|(object, declaration)| Some((object, declaration.policies.upstreams()?)));

        let mut sets = BTreeMap::new();
        for row in links.rows.iter().filter(|row| row.key.kind == LinkKind::FederationUpstreamSet) {
            let definition = row.definition.parse().unwrap_or_default();
            let summary = (syntax.parse)(row.key.kind, &definition).unwrap_or_default();
            sets.insert(row.key.name.as_str(), summary.members);
        }

        Self { objects: objects.collect(), sets }
    }

    /// Whether the object of a derived link still has the upstream of that link.
    fn selects(&self, link: &LinkStatus) -> bool {
        let object =
            [EXCHANGE, QUEUE].into_iter().find_map(|label| Some((label, link.labels.get(label)?.as_str())));
        let Some((object, upstream)) = object.zip(link.labels.get(UPSTREAM)) else { return false };

        self.has_upstream(object, upstream)
    }

    /// Whether an exchange has not yet tried to copy its bindings to this upstream.
    fn has_unprepared(&self, upstream: &Link, links: &VhostLinks) -> bool {
        let version = Some(LinkVersion::of(upstream));
        let prepared = links.reports.iter().filter(|report| report.status.prepared_for == version);
        let prepared = BTreeSet::from_iter(
            prepared.filter_map(|report| Some(report.status.labels.get(EXCHANGE)?.as_str())),
        );

        self.objects.keys().any(|&(label, name)| {
            label == EXCHANGE
                && !prepared.contains(name)
                && self.has_upstream((label, name), &upstream.key.name)
        })
    }

    fn has_upstream(&self, object: (&str, &str), upstream: &str) -> bool {
        match self.objects.get(&object) {
            None => false,
            Some(Upstreams::All) => true,
            Some(Upstreams::One(name)) => name == upstream,
            Some(Upstreams::Set(name)) => {
                self.sets.get(name.as_str()).is_some_and(|set| set.iter().any(|member| member == upstream))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_link_is_outdated_once_its_object_no_longer_has_its_upstream() {
        let labels =
            [(QUEUE, "orders"), (UPSTREAM, "eu")].map(|(label, name)| (label.to_owned(), name.to_owned()));
        let link = LinkStatus { labels: labels.into(), ..LinkStatus::default() };
        let sets = BTreeMap::from([("near", vec!["eu".to_owned()]), ("far", vec!["us".to_owned()])]);

        for (object, upstreams, is_selected) in [
            ((QUEUE, "orders"), Upstreams::All, true),
            ((QUEUE, "orders"), Upstreams::One("eu".into()), true),
            ((QUEUE, "orders"), Upstreams::Set("near".into()), true),
            ((QUEUE, "orders"), Upstreams::One("us".into()), false),
            ((QUEUE, "orders"), Upstreams::Set("far".into()), false),
            ((QUEUE, "orders"), Upstreams::Set("missing".into()), false),
            ((QUEUE, "other"), Upstreams::All, false),
            ((EXCHANGE, "orders"), Upstreams::All, false),
        ] {
            let federation = Federation { objects: [(object, upstreams.clone())].into(), sets: sets.clone() };
            assert_eq!(federation.selects(&link), is_selected, "{object:?} with {upstreams:?}");
        }
    }
}
