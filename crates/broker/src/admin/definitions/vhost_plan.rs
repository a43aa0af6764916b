//! Compares the wanted contents of a virtual host with each of its shards, and applies the differences.

use super::file::Part;
use super::host_plan::{self, HostChanges};
use super::identity::Object;
use super::policies::{Preview, policy_operations};
use super::steps::{self, Report, Step, final_outcome};
use super::wanted::{Wanted, WantedObject, destination_of};
use crate::admin::outdated_links;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::vhosts::create_and_open_vhost;
use crate::data::gateway::Gateway;
use crate::data::host_settings::HostSettings;
use futures::{StreamExt, stream};
use quorate_machine::{ConfigureMode, Entity, Op, ShardOp};
use quorate_topology::{Declaration, Route};
use quorate_types::{GroupId, Reason, Refusal, ShardPlace, Shards, TopicName, VhostName};
use std::collections::{BTreeMap, BTreeSet};

/// The most bindings that are created together with their queue. It bounds the size of that operation.
const FIRST_BINDINGS_MAX: usize = 1_000;

/// The steps that import one virtual host.
pub(super) struct VhostPlan {
    object: Object,
    vhost: VhostName,
    /// Empty if the virtual host must be created.
    groups: Vec<GroupId>,
    shards: Vec<ShardPlan>,
}

/// The steps for one shard.
#[derive(Default)]
struct ShardPlan {
    topics: Vec<Step>,
    queues: Vec<Step>,
    routes: Vec<Step>,
    policies: Vec<Step>,
    /// Changes of existing objects.
    settings: Vec<Step>,
    policy_preview: Preview,
    removed_with_settings: u64,
}

impl VhostPlan {
    /// Returns `None`, and reports it, if the whole virtual host is skipped.
    pub(super) async fn new(
        gateway: &Gateway,
        virtual_host: &str,
        part: &Part<'_>,
        report: &mut Report,
    ) -> Result<Option<Self>, Refusal> {
        let plan = final_outcome(Self::build(gateway, virtual_host, part, report).await)?;

        Ok(report.unless_skipped(&Object::host(virtual_host), plan))
    }

    async fn build(
        gateway: &Gateway,
        virtual_host: &str,
        part: &Part<'_>,
        report: &mut Report,
    ) -> Result<Self, Refusal> {
        let vhost = VhostName::parse(virtual_host).map_err(Refusal::invalid)?;
        let groups = match gateway.vhost(vhost.as_str()).await {
            Err(refusal) if refusal.reason == Reason::VhostNotFound && part.is_listed => Vec::new(),
            view => view?.groups,
        };
        let shards = shard_count(part, &groups)?;

        let mut catalogs = Vec::new();
        for shard in shards.numbers() {
            let fetch = Catalog::fetch(gateway, vhost.as_str(), shard, Names::All, Names::All);
            catalogs.push(if groups.is_empty() { Catalog::default() } else { fetch.await? });
        }

        let current = if groups.is_empty() {
            HostSettings::default()
        } else {
            Catalog::fetch_settings(gateway, vhost.as_str()).await?
        };
        let HostChanges { settings: changes, lines } =
            host_plan::plan(virtual_host, part, current.config(), report);
        if shards.is_sharded() && !changes.is_empty() {
            return Err(Refusal::invalid("policies and limits need a virtual host with one shard"));
        }
        current.check_cost_of(&changes)?;
        let settings = current.with(&changes);

        let mut wanted = Wanted::new(virtual_host, &catalogs, &settings);
        if !changes.is_empty()
            || ["exchanges", "queues", "bindings"].iter().any(|list| !part.list(list).is_empty())
        {
            wanted.add_standard_exchanges();
        }
        wanted.add_all(part, report).await;

        let mut plans = Vec::new();
        for (shard, catalog) in shards.numbers().zip(&catalogs) {
            let mut plan = ShardPlan::new(&wanted, catalog, ShardPlace { shard, shards });

            if let Some(group) = groups.get(shard as usize) {
                plan.preview(gateway, *group, catalog, &settings).await?;
            }
            for (name, refusal) in &plan.policy_preview.refused {
                report.skip(Object::new("policy", virtual_host, format!("for {name}")), &refusal.message);
            }
            plans.push(plan);
        }
        if !changes.is_empty() {
            plans[0].policies.push(Step::new(ShardOp::ConfigureVhost(changes), lines));
        }

        Ok(Self { object: Object::host(virtual_host), vhost, groups, shards: plans })
    }

    pub(super) fn removed_messages(&self) -> u64 {
        self.shards
            .iter()
            .map(|plan| plan.policy_preview.removed_messages.max(plan.removed_with_settings))
            .sum()
    }

    /// Reports the steps without applying them.
    pub(super) fn report(self, report: &mut Report) {
        report.add(self.groups.is_empty().then(|| self.object.created()));

        for ShardPlan { topics, queues, routes, policies, settings, .. } in self.shards {
            [topics, queues, routes, policies, settings]
                .into_iter()
                .for_each(|steps| report.add_steps(steps));
        }
    }

    pub(super) async fn apply(mut self, gateway: &Gateway, report: &mut Report) -> Result<(), Refusal> {
        if self.groups.is_empty() {
            let shards = u32::try_from(self.shards.len()).unwrap_or(u32::MAX);
            let created = final_outcome(
                steps::with_retries(|| Box::pin(create_and_open_vhost(gateway, &self.vhost, shards))).await,
            )?;
            let Some(created) = report.unless_skipped(&self.object, created) else { return Ok(()) };

            report.add([self.object.created()]);
            self.groups = created.vhost.unwrap_or_default().groups.into_iter().map(GroupId::new).collect();
        }

        for (group, plan) in self.groups.into_iter().zip(self.shards) {
            plan.apply(gateway, &self.vhost, group, report).await?;
        }

        Ok(())
    }
}

impl ShardPlan {
    fn new(wanted: &Wanted<'_>, catalog: &Catalog, place: ShardPlace) -> Self {
        let is_here = |topic: &TopicName| {
            place.is_home_of(topic.as_str())
                || wanted.find_topic(topic).is_ok_and(|config| config.spread_by_key)
        };
        let mut plan = Self::default();
        let mut new_queues = BTreeMap::new();

        for (name, one) in &wanted.objects {
            let created = one.object.clone().map(Object::created);
            match (name, catalog.declaration(name)) {
                (_, Some(existing)) => plan.add_change(one, existing),
                (Entity::Topic(topic), None) => {
                    plan.topics.extend(is_here(topic).then(|| Step::new(one.declare.clone(), created)))
                }
                (Entity::Queue(_), None) => {
                    drop(new_queues.insert(name, (one.declare.clone(), Vec::from_iter(created))))
                }
            }
        }

        for ((source, route), object) in &wanted.routes {
            if !is_here(source)
                || catalog.topics.get(source).is_some_and(|topic| topic.routes.contains(route))
            {
                continue;
            }

            let (Route::ToQueue(_, selector) | Route::ToTopic(_, selector)) = route;
            match new_queues.get_mut(&destination_of(route)) {
                Some((declare, lines)) if lines.len() <= FIRST_BINDINGS_MAX => {
                    declare.bindings.entry(source.clone()).or_default().push(selector.clone());
                    lines.push(object.clone().created());
                }
                _ => plan.routes.push(Step::new(
                    ShardOp::add_route(source.clone(), route.clone()),
                    [object.clone().created()],
                )),
            }
        }

        plan.queues = new_queues.into_values().map(|(declare, lines)| Step::new(declare, lines)).collect();
        plan
    }

    fn add_change(&mut self, wanted: &WantedObject, existing: &Declaration) {
        let changes = wanted.changes_of(existing);
        if wanted.has_settings && !changes.is_empty() {
            let op = ShardOp::Configure {
                object: wanted.declare.object.clone(),
                changes,
                policies: None,
                mode: ConfigureMode::AllowDeletion,
            };
            self.settings
                .push(Step::new(op, wanted.object.clone().map(|object| object.changed("new settings"))));
        }
    }

    async fn preview(
        &mut self,
        gateway: &Gateway,
        group: GroupId,
        catalog: &Catalog,
        host: &HostSettings,
    ) -> Result<(), Refusal> {
        let policy_ops = policy_operations(catalog, host).await;
        self.policy_preview = Preview::new(gateway, group, policy_ops.clone()).await?;
        if self.settings.is_empty() {
            return Ok(());
        }

        // A policy and a setting can remove messages together that neither removes alone.
        let mut combined = BTreeMap::new();
        for op in
            policy_ops.into_iter().map(Op::Shard).chain(self.settings.iter().map(|step| step.op.clone()))
        {
            if let Op::Shard(ShardOp::Configure { object, changes, mut policies, mode }) = op {
                if let Some(ShardOp::Configure { policies: assigned, .. }) = combined.remove(&object) {
                    policies = assigned;
                }
                combined.insert(object.clone(), ShardOp::Configure { object, changes, policies, mode });
            }
        }
        self.removed_with_settings =
            Preview::new(gateway, group, combined.into_values().collect()).await?.removed_messages;

        Ok(())
    }

    async fn apply(
        self,
        gateway: &Gateway,
        vhost: &VhostName,
        group: GroupId,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let Self { topics, queues, routes, policies, settings, policy_preview, .. } = self;
        let changes_policies = !policies.is_empty();

        // New objects are created with the new policies, which the leader would remove again while they are not stored. But the
        // messages that a policy evicts need their dead-letter queues first.
        let phases = if policy_preview.removed_messages == 0 {
            [policies, topics, queues, routes]
        } else {
            [topics, queues, routes, policies]
        };

        for steps in phases {
            steps::apply(gateway, group, steps, report).await?;
        }
        if changes_policies {
            policy_preview.wait_until_applied(gateway, vhost.as_str()).await?;
            outdated_links::wait_until_stopped(gateway, vhost.as_str(), group).await;
        }

        steps::apply(gateway, group, settings, report).await
    }
}

/// The virtual hosts among `names` with a shard that does not answer. One that does not exist counts as available.
pub(crate) async fn unavailable_hosts(gateway: &Gateway, names: BTreeSet<String>) -> BTreeSet<String> {
    /// Each unavailable virtual host costs a timeout, so several are asked at once.
    const CONCURRENT_MAX: usize = 64;

    let probes = stream::iter(names).map(|name| async move {
        let outcome = final_outcome(Box::pin(ask_each_shard(gateway, &name)).await);
        outcome.is_err().then_some(name)
    });
    probes.buffer_unordered(CONCURRENT_MAX).filter_map(std::future::ready).collect().await
}

async fn ask_each_shard(gateway: &Gateway, vhost: &str) -> Result<(), Refusal> {
    for (shard, _) in (0..).zip(gateway.vhost(vhost).await?.groups) {
        Catalog::fetch(gateway, vhost, shard, Names::Only(Vec::new()), Names::Only(Vec::new())).await?;
    }
    Ok(())
}

/// The number of shards that the virtual host has, or is created with.
pub(super) fn shard_count(part: &Part<'_>, groups: &[GroupId]) -> Result<Shards, Refusal> {
    let listed: Option<u32> =
        part.list("vhosts").last().map(|entry| entry.integer("shards")).transpose()?.flatten();
    let existing = u32::try_from(groups.len()).ok().filter(|count| *count > 0);

    match (listed, existing) {
        (Some(listed), Some(existing)) if listed != existing => {
            Err(Refusal::invalid(format!("it exists with {existing} shard(s), and that cannot be changed")))
        }
        _ => Shards::new(existing.or(listed).unwrap_or(1)).map_err(Refusal::invalid),
    }
}
