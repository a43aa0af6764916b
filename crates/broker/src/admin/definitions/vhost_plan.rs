//! Compares the wanted contents of a virtual host with its current contents, and applies the differences.

use super::access_plan::Origin;
use super::file::Part;
use super::host_plan;
use super::identity::Object;
use super::policies::{Preview, policy_operations};
use super::steps::{self, Report, Step, final_outcome};
use super::wanted::{Wanted, WantedObject, destination_of};
use crate::admin::link_admin::LinkAdmin;
use crate::admin::outdated_links;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::vhosts::{Creation, create_and_open_vhost};
use crate::data::gateway::Gateway;
use crate::vhost::host_settings::HostSettings;
use quorate_machine::{ConfigureMode, Entity, Op, VhostOp};
use quorate_topology::{Declaration, Route, is_link_queue};
use quorate_types::{GroupId, Reason, Refusal, VhostName};
use std::collections::BTreeMap;

/// The most bindings that are created together with their queue. It bounds the size of that operation.
const FIRST_BINDINGS_MAX: usize = 1_000;

/// The steps that import one virtual host.
pub(super) struct VhostPlan {
    object: Object,
    vhost: VhostName,
    /// `None` if the virtual host must be created.
    group: Option<GroupId>,
    contents: ContentPlan,
}

/// The steps for the contents of a virtual host.
#[derive(Default)]
struct ContentPlan {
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
        let object = Object::host(virtual_host);
        let plan =
            final_outcome(Self::build(gateway, virtual_host, part, report).await).map_err(|refusal| {
                Refusal::new(refusal.reason, format!("{object} is unavailable: {}", refusal.message))
            })?;

        Ok(report.unless_skipped(&object, plan))
    }

    async fn build(
        gateway: &Gateway,
        virtual_host: &str,
        part: &Part<'_>,
        report: &mut Report,
    ) -> Result<Self, Refusal> {
        let vhost = VhostName::parse(virtual_host).map_err(Refusal::invalid)?;
        let group = match gateway.vhost(vhost.as_str()).await {
            Err(refusal) if refusal.reason == Reason::VhostNotFound && part.is_listed => None,
            view => Some(view?.group),
        };

        let mut catalog = Catalog::of_new_vhost();
        let mut current = HostSettings::default();
        if let Some(group) = group {
            // The file of a new cluster can be faster than the first leader.
            gateway.create_standard_exchanges(group).await?;
            catalog = Catalog::fetch(gateway, vhost.as_str(), Names::All, Names::All).await?;
            current = Catalog::fetch_settings(gateway, vhost.as_str()).await?;
        }

        let mut changes = host_plan::plan(virtual_host, part, current.config(), report);
        current.check_cost_of(&changes.settings)?;
        let settings = current.with(&changes.settings);

        let mut wanted = Wanted::new(virtual_host, &catalog, &settings);
        wanted.add_all(part, report).await;

        let mut contents = ContentPlan::new(&wanted, &catalog);
        if let Some(group) = group {
            contents.preview(gateway, group, &catalog, &settings).await?;
        }
        for (name, refusal) in &contents.policy_preview.refused {
            report.leave_different(
                Object::new("policy", virtual_host, format!("for {name}")),
                &refusal.message,
            );
        }

        // As in RabbitMQ, a lower limit does not apply to the queues of its own file.
        let room = queue_room(&catalog, &current).max(queue_room(&catalog, &settings));
        if room > queue_room(&catalog, &settings) {
            contents.settings.extend(changes.take_queue_limit(virtual_host));
        }
        for step in contents.queues.split_off(room.min(contents.queues.len())) {
            report.skip_step(step, "the virtual host would exceed its limit max-queues");
        }

        if !changes.settings.is_empty() {
            contents.policies.push(Step::new(VhostOp::ConfigureVhost(changes.settings), changes.lines));
        }

        Ok(Self { object: Object::host(virtual_host), vhost, group, contents })
    }

    pub(super) fn removed_messages(&self) -> u64 {
        self.contents.policy_preview.removed_messages.max(self.contents.removed_with_settings)
    }

    pub(super) fn name(&self) -> &str {
        self.vhost.as_str()
    }

    /// Reports the steps without applying them.
    pub(super) fn report(self, report: &mut Report) {
        report.add(self.group.is_none().then(|| self.object.created()));

        let ContentPlan { topics, queues, routes, policies, settings, .. } = self.contents;
        for steps in [topics, queues, routes, policies, settings] {
            report.add_steps(steps);
        }
    }

    /// Returns the creation that the import must finish at its end. A node's own file needs none: the system group records its
    /// progress, and another node may finish it.
    pub(super) async fn apply(
        self,
        gateway: &Gateway,
        links: &LinkAdmin,
        origin: Origin,
        report: &mut Report,
    ) -> Result<Option<Creation>, Refusal> {
        let vhost = &self.vhost;
        let is_own_file = origin == Origin::Settings;
        if let Some(group) = self.group.filter(|_| is_own_file) {
            return self.contents.apply(gateway, links, vhost, group, report).await.map(|()| None);
        }

        let created = if is_own_file {
            steps::with_retries(|| Box::pin(create_and_open_vhost(gateway, vhost))).await
        } else {
            steps::with_retries(|| Box::pin(Creation::begin(gateway, vhost))).await
        };
        let Some(created) = report.unless_skipped(&self.object, final_outcome(created)?) else {
            return Ok(None);
        };
        report.add(self.group.is_none().then(|| self.object.created()));

        self.contents.apply(gateway, links, vhost, created.group, report).await?;
        Ok((!is_own_file).then_some(created))
    }
}

impl ContentPlan {
    fn new(wanted: &Wanted<'_>, catalog: &Catalog) -> Self {
        let mut plan = Self::default();
        let mut new_queues = BTreeMap::new();

        for (name, one) in &wanted.objects {
            let created = one.object.clone().map(Object::created);
            match (name, catalog.declaration(name)) {
                (_, Some(existing)) => plan.add_change(one, existing),
                (Entity::Topic(_), None) => plan.topics.push(Step::new(one.declare.clone(), created)),
                (Entity::Queue(_), None) => {
                    drop(new_queues.insert(name, (one.declare.clone(), Vec::from_iter(created))))
                }
            }
        }

        for ((source, route), object) in &wanted.routes {
            if catalog.topics.get(source).is_some_and(|topic| topic.routes.contains(route)) {
                continue;
            }

            let (Route::ToQueue(_, selector) | Route::ToTopic(_, selector)) = route;
            match new_queues.get_mut(&destination_of(route)) {
                Some((declare, lines)) if lines.len() <= FIRST_BINDINGS_MAX => {
                    declare.bindings.entry(source.clone()).or_default().push(selector.clone());
                    lines.push(object.clone().created());
                }
                _ => plan.routes.push(Step::new(
                    VhostOp::add_route(source.clone(), route.clone()),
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
            let op = VhostOp::Configure {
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
            policy_ops.into_iter().map(Op::Vhost).chain(self.settings.iter().map(|step| step.op.clone()))
        {
            if let Op::Vhost(VhostOp::Configure { object, changes, mut policies, mode }) = op {
                if let Some(VhostOp::Configure { policies: assigned, .. }) = combined.remove(&object) {
                    policies = assigned;
                }
                combined.insert(object.clone(), VhostOp::Configure { object, changes, policies, mode });
            }
        }
        self.removed_with_settings =
            Preview::new(gateway, group, combined.into_values().collect()).await?.removed_messages;

        Ok(())
    }

    async fn apply(
        self,
        gateway: &Gateway,
        links: &LinkAdmin,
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
            outdated_links::wait_until_stopped(links, vhost.as_str(), group).await;
        }

        steps::apply(gateway, group, settings, report).await
    }
}

/// The number of further queues that the limit of a virtual host allows.
fn queue_room(catalog: &Catalog, settings: &HostSettings) -> usize {
    let max = settings.properties().queues_max.and_then(|max| usize::try_from(max).ok());
    let counted = catalog.queues.iter().filter(|(name, queue)| {
        !is_link_queue(name.as_str()) && !queue.declaration.queue_type().is_internal()
    });

    max.map_or(usize::MAX, |max| max.saturating_sub(counted.count()))
}
