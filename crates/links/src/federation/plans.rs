//! Derives a link from each pair of a federated object and one of its upstreams.

use super::exchange::{Ends, FederatedExchange};
use super::objects::{FederatedObject, Shape, Target};
use super::retirement;
use super::upstream::{Member, Upstream};
use crate::definition::shovel::{Destination, DestinationKind};
use crate::definition::uri::AmqpUri;
use crate::definition::{Definition, redact};
use crate::plan::Plan;
use quorate_broker::{LinkTerm, LinkVersion};
use quorate_machine::{Link, LinkId, LinkKey, LinkKind, LinkPause, Links};
use quorate_topology::{Family, Upstreams};
use quorate_types::{Refusal, TopicName, UserName};
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value as Json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most derived links of a virtual host. It can have as many links with rows of their own.
pub(super) const LINKS_MAX: usize = 1_000;

/// The most pairs that are examined. A policy for all queues and all upstreams can have millions.
const PAIRS_MAX: usize = 20 * LINKS_MAX;

/// The upstreams and the sets of a virtual host.
struct Sources<'a> {
    /// Sorted by name.
    upstreams: Vec<Selected<'a>>,
    sets: BTreeMap<&'a str, Vec<Selected<'a>>>,
}

/// An upstream as a policy selects it: on its own, or as the member of a set.
#[derive(Clone)]
struct Selected<'a> {
    row: &'a Link,
    version: LinkVersion,
    definition: Arc<Json>,
    /// The keys of the member, which replace the same keys of the definition.
    overrides: Map<String, Json>,
    /// The owner of the member's set.
    chosen_by: Option<&'a UserName>,
    is_paused: bool,
    restarts: u32,
}

/// Returns the derived links. If there are too many, the running links stay, because deleting a link deletes its queue.
pub(crate) fn plans(
    objects: &[FederatedObject],
    rows: &[&Link],
    virtual_host: &str,
    is_running: impl Fn(&LinkKey) -> bool,
) -> Vec<Plan> {
    let sources = Sources::new(rows);
    let pairs = objects.iter().flat_map(|object| {
        let selected = sources.select(&object.upstreams).iter();
        selected.map(move |upstream| (upstream.key(&object.target), upstream, object))
    });

    // A set can list an upstream twice.
    let mut keys = BTreeSet::new();
    let mut pairs: Vec<_> = pairs.take(PAIRS_MAX).filter(|(key, ..)| keys.insert(key.clone())).collect();
    pairs.sort_by_key(|(key, ..)| !is_running(key));

    let excess = (pairs.len() > LINKS_MAX).then(excess_plan);
    let plans = pairs.into_iter().take(LINKS_MAX).map(|(key, upstream, object)| {
        let plan = upstream.plan(key, &object.target, virtual_host);

        // The name in a policy may have passed to the upstream of another user.
        let borrower = object.chosen_by.clone().filter(|user| Some(user) != plan.owner.as_ref());
        Plan { borrower: borrower.or(plan.borrower), ..plan }
    });
    plans.chain(excess).collect()
}

/// The plan with which the link of an exchange moves its last messages. `None` if there is nothing to move, or nowhere to move it.
pub(crate) fn retiring_plan(former: &Link, links: &Links, term: &LinkTerm) -> Option<Plan> {
    let [upstream, name, remote_name] = retirement::names_in(former)?;
    let row = links.get(&LinkKey::new(LinkKind::FederationUpstream, upstream))?;
    let shape = term.read(|vhost| Some(Shape::of(vhost.topic_declaration(&name)?, Family::Topic)))??;

    let overrides = Map::from_iter([("exchange".to_owned(), remote_name.as_str().into())]);
    let upstream = Selected { overrides, chosen_by: former.owner.as_ref(), ..Selected::new(row) };
    let mut plan = upstream.plan(
        former.key.clone(),
        &Target::Exchange(TopicName::parse(&name).ok()?, shape),
        term.vhost().as_str(),
    );

    let Ok(Definition::FederatedExchange(link)) = &mut plan.definition else { return None };
    link.is_retiring = true;
    (plan.id == former.id).then_some(plan)
}

impl<'a> Sources<'a> {
    fn new(rows: &[&'a Link]) -> Self {
        let of_kind = |kind| rows.iter().copied().filter(move |row| row.key.kind == kind);

        let mut sources = Self {
            upstreams: of_kind(LinkKind::FederationUpstream).map(Selected::new).collect(),
            sets: BTreeMap::new(),
        };
        sources.upstreams.sort_by_key(|upstream| upstream.row.key.name.as_str());

        for set in of_kind(LinkKind::FederationUpstreamSet) {
            let members = Member::list(&set.definition.parse().unwrap_or_default()).into_iter();
            let selected = members.filter_map(|Member { upstream, overrides }| {
                let upstream = sources.find(&upstream)?.clone();
                let is_paused = upstream.is_paused || set.is_paused();
                let restarts = upstream.restarts.wrapping_add(set.restarts);

                Some(Selected { overrides, chosen_by: set.owner.as_ref(), is_paused, restarts, ..upstream })
            });

            let selected = selected.collect();
            sources.sets.insert(set.key.name.as_str(), selected);
        }
        sources
    }

    /// As in RabbitMQ, a name that does not exist selects nothing.
    fn select(&self, upstreams: &Upstreams) -> &[Selected<'a>] {
        match upstreams {
            Upstreams::One(name) => self.find(name).map(std::slice::from_ref).unwrap_or_default(),
            Upstreams::Set(name) => self.sets.get(name.as_str()).map(Vec::as_slice).unwrap_or_default(),
            Upstreams::All => &self.upstreams,
        }
    }

    fn find(&self, name: &str) -> Option<&Selected<'a>> {
        let index = self.upstreams.binary_search_by(|upstream| upstream.row.key.name.as_str().cmp(name));
        self.upstreams.get(index.ok()?)
    }
}

impl<'a> Selected<'a> {
    fn new(row: &'a Link) -> Self {
        let definition = Arc::new(row.definition.parse().unwrap_or_default());

        Self {
            row,
            version: LinkVersion::of(row),
            definition,
            overrides: Map::new(),
            chosen_by: None,
            is_paused: row.is_paused(),
            restarts: row.restarts,
        }
    }

    /// The name of the object at the upstream.
    fn remote_name<'s>(&'s self, target: &'s Target) -> &'s str {
        let name = self.overrides.get(target.noun()).unwrap_or(&self.definition[target.noun()]);

        name.as_str().filter(|name| !name.is_empty()).unwrap_or(target.name())
    }

    fn key(&self, target: &Target) -> LinkKey {
        let name = format!(
            "{} {} from {}/{}",
            target.noun(),
            target.name(),
            self.row.key.name,
            self.remote_name(target)
        );

        LinkKey::new(LinkKind::FederationUpstream, name)
    }

    fn plan(&self, key: LinkKey, target: &Target, virtual_host: &str) -> Plan {
        let id = hash(&[&self.row.id[..], key.name.as_bytes()].concat());
        let upstream = self.parse(virtual_host);
        let uris = &self.definition["uri"];

        let labels = [
            ("type", target.noun()),
            (target.noun(), target.name()),
            ("upstream", self.row.key.name.as_str()),
            (&format!("upstream_{}", target.noun()), self.remote_name(target)),
            ("uri", &redact(uris.as_str().or(uris[0].as_str()).unwrap_or_default())),
        ]
        .map(|(label, value)| (label.to_owned(), value.to_owned()));

        let definition =
            upstream.map(|upstream| self.definition(&upstream, target, id, AmqpUri::local(virtual_host)));
        Plan {
            key,
            id,
            owner: self.row.owner.clone(),
            borrower: self.chosen_by.filter(|user| Some(*user) != self.row.owner.as_ref()).cloned(),
            is_paused: self.is_paused,
            is_restored: self.row.is_restored,
            is_imported: self.row.pause == LinkPause::Imported,
            restarts: self.restarts,
            definition: definition.map_err(|refusal| refusal.message),
            row: None,
            version: Some(self.version.clone()),
            labels: labels.into(),
        }
    }

    fn parse(&self, virtual_host: &str) -> Result<Upstream, Refusal> {
        let mut keys = self.definition.as_object().cloned().unwrap_or_default();
        keys.extend(self.overrides.clone().into_iter().filter(|(_, value)| !value.is_null()));

        Upstream::parse(&Json::Object(keys), virtual_host)
    }

    fn definition(&self, upstream: &Upstream, target: &Target, id: LinkId, local: AmqpUri) -> Definition {
        let remote_name = self.remote_name(target).to_owned();

        match target {
            Target::Queue(name, shape) => {
                let destination = Destination::new(vec![local], DestinationKind::Queue(name.to_string()));
                let mut shovel =
                    upstream.shovel(remote_name, Destination { keeps_address: true, ..destination });
                shovel.source.on_demand = true;
                shovel.source.queue_arguments.clone_from(&shape.arguments);
                shovel.source.is_transient = !shape.is_durable;

                Definition::Shovel(shovel.into())
            }
            Target::Exchange(name, shape) => {
                let ends = Ends { local, name: name.clone(), shape: shape.clone(), remote_name };

                Definition::FederatedExchange(FederatedExchange::new(upstream, ends, hash(&id)).into())
            }
        }
    }
}

/// A blocked link that stands for all links beyond the limit, so that lists and the alert show them.
fn excess_plan() -> Plan {
    let reason = format!(
        "a virtual host can have {LINKS_MAX} federation links, and the others do not run: narrow the policies"
    );

    Plan {
        key: LinkKey::new(LinkKind::FederationUpstream, "further federation links"),
        id: LinkId::default(),
        owner: None,
        borrower: None,
        is_paused: false,
        is_restored: false,
        is_imported: false,
        restarts: 0,
        definition: Err(reason),
        row: None,
        version: None,
        labels: BTreeMap::new(),
    }
}

fn hash(bytes: &[u8]) -> [u8; 16] {
    digest(&SHA256, bytes).as_ref().first_chunk().copied().unwrap_or_default()
}
