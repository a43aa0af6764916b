//! Compares the wanted contents of a virtual host with each of its shards, and applies the differences.

use super::file::{NATIVE_HOSTS, Part};
use super::host_plan::{self, HostChanges};
use super::native::user_annotations;
use super::policies::{Preview, policy_operations};
use super::steps::{self, Object, Report, Step, final_outcome};
use super::wanted::{Wanted, WantedObject};
use crate::admin::outdated_links;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::vhosts::create_and_open_vhost;
use crate::data::gateway::Gateway;
use crate::data::host_settings::{HostSettings, NewObject};
use quorate_amqp::topology::is_reserved;
use quorate_machine::{AnnotationChange, Annotations, ConfigureMode, Op, ShardOp};
use quorate_machine::{QueueConfig, TopicConfig};
use quorate_types::{GroupId, Reason, Refusal, ShardPlace, Shards, TopicName, VhostName};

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
    removed_by_settings: u64,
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

        Ok(report.unless_skipped(&Object::new("virtual host", "", virtual_host), plan))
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
        if !shards.is_sharded() && (!changes.is_empty() || uses_amqp(part)) {
            wanted.add_standard_exchanges();
        }
        wanted.add_all(part, report).await;

        let mut plans = Vec::new();
        for (shard, catalog) in shards.numbers().zip(&catalogs) {
            let mut plan = ShardPlan::default();
            plan.add_topics(&wanted, catalog, ShardPlace { shard, shards });
            plan.add_queues(&wanted, catalog);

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

        Ok(Self { object: Object::new("virtual host", "", virtual_host), vhost, groups, shards: plans })
    }

    pub(super) fn removed_messages(&self) -> u64 {
        self.shards.iter().map(|plan| plan.policy_preview.removed_messages + plan.removed_by_settings).sum()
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
    fn add_topics(&mut self, wanted: &Wanted<'_>, catalog: &Catalog, place: ShardPlace) {
        let is_here = |topic: &TopicName| {
            place.is_home_of(topic.as_str())
                || wanted.find_topic(topic).is_ok_and(|(config, _)| config.spread_by_key)
        };

        for (name, WantedObject { object, new, has_settings }) in
            wanted.topics.iter().filter(|(name, _)| is_here(name))
        {
            let topic = name.clone();
            let Some(existing) = catalog.topics.get(name) else {
                let NewObject { config, annotations } = new.clone();
                self.topics.push(Step::new(
                    ShardOp::CreateTopic { topic, config, annotations },
                    object.clone().map(Object::created),
                ));
                continue;
            };

            let settings = existing
                .config
                .changes_to(&TopicConfig { policy: existing.config.policy.clone(), ..new.config.clone() });
            let annotations = annotation_changes(&existing.annotations, &new.annotations);

            if *has_settings && !(settings.is_empty() && annotations.is_empty()) {
                let op = ShardOp::ConfigureTopic {
                    topic,
                    settings,
                    annotations,
                    mode: ConfigureMode::AllowDeletion,
                };
                self.settings
                    .push(Step::new(op, object.clone().map(|object| object.changed("new settings"))));
            }
        }

        for ((source, route), object) in &wanted.routes {
            if is_here(source) && catalog.topics.get(source).is_none_or(|topic| !topic.routes.contains(route))
            {
                self.routes.push(Step::new(route.clone().bind(source.clone()), [object.clone().created()]));
            }
        }
    }

    fn add_queues(&mut self, wanted: &Wanted<'_>, catalog: &Catalog) {
        for (name, WantedObject { object, new, has_settings }) in &wanted.queues {
            let queue = name.clone();
            let Some(existing) = catalog.queues.get(name) else {
                let NewObject { config, annotations } = new.clone();
                let op = ShardOp::CreateQueue {
                    queue,
                    config: Box::new(config),
                    annotations,
                    create_topic: false,
                };
                self.queues.push(Step::new(op, object.clone().map(Object::created)));
                continue;
            };
            if !has_settings {
                continue;
            }

            let settings = existing
                .config
                .changes_to(&QueueConfig { policy: existing.config.policy.clone(), ..new.config.clone() });
            let annotations = annotation_changes(&existing.annotations, &new.annotations);

            if !(settings.is_empty() && annotations.is_empty()) {
                let op = ShardOp::ConfigureQueue {
                    queue,
                    settings,
                    annotations,
                    mode: ConfigureMode::AllowDeletion,
                };
                self.settings
                    .push(Step::new(op, object.clone().map(|object| object.changed("new settings"))));
            }
        }
    }

    async fn preview(
        &mut self,
        gateway: &Gateway,
        group: GroupId,
        catalog: &Catalog,
        host: &HostSettings,
    ) -> Result<(), Refusal> {
        self.policy_preview = Preview::new(gateway, group, policy_operations(catalog, host).await).await?;

        let mut ops = Vec::new();
        for step in &self.settings {
            if let Op::Shard(op) = &step.op {
                ops.push(op.clone());
            }
        }
        self.removed_by_settings = Preview::new(gateway, group, ops).await?.removed_messages;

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

/// The number of shards that the virtual host has, or is created with.
pub(super) fn shard_count(part: &Part<'_>, groups: &[GroupId]) -> Result<Shards, Refusal> {
    let listed: Option<u32> =
        part.list(NATIVE_HOSTS).last().map(|entry| entry.integer("shards")).transpose()?.flatten();
    let existing = u32::try_from(groups.len()).ok().filter(|count| *count > 0);

    match (listed, existing) {
        (Some(listed), Some(existing)) if listed != existing => {
            Err(Refusal::invalid(format!("it exists with {existing} shard(s), and that cannot be changed")))
        }
        _ => Shards::new(existing.or(listed).unwrap_or(1)).map_err(Refusal::invalid),
    }
}

/// Whether the file needs the standard exchanges. A virtual host for gRPC clients is not cluttered with them.
fn uses_amqp(part: &Part<'_>) -> bool {
    let has_amqp_object = ["exchanges", "queues", "bindings"].iter().any(|list| !part.list(list).is_empty());
    let mut native =
        ["topics", "queue_bindings", "topic_bindings"].into_iter().flat_map(|list| part.list(list));

    has_amqp_object
        || native.any(|fields| {
            ["name", "topic", "from", "to"].iter().any(|field| is_reserved(fields.label(field)))
        })
}

/// Sets the annotations that differ. Like objects, annotations that the file lacks are kept.
fn annotation_changes(old: &Annotations, new: &Annotations) -> Vec<AnnotationChange> {
    let differing = user_annotations(new).into_iter().filter(|(key, value)| old.get(key) != Some(value));

    differing.map(|(key, value)| AnnotationChange { key, value: Some(value) }).collect()
}
