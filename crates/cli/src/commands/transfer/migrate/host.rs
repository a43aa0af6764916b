//! The migration of one virtual host: brings its links in line with the state of both brokers.

use super::address::{AmqpAddress, encode};
use super::api::Api;
use super::delays::{self, Delays};
use super::delivery_limits;
use super::progress::{HostProgress, QueueProgress};
use super::snapshot::{HostSnapshot, SourceQueue};
use super::treatment::{Circumstances, Treatment};
use super::{NAME_PREFIX, fingerprint};
use crate::output::failure::{Exit, Failure};
use quorate_client::{CallError, Client, Reason, Refusal, v1};
use quorate_node::decode_json_value;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Each link has a connection to RabbitMQ, and a virtual host has at most 1,000 links. Further queues take turns.
const LINKS_MAX: usize = 500;

/// The most messages that a link holds. A failure can deliver each of them twice.
const PREFETCH: u16 = 200;

/// Leaves room for [`NAME_PREFIX`] and a fingerprint in the 255 bytes of a link's name.
const QUEUE_NAME_BYTES_MAX: usize = 180;

/// RabbitMQ, and the user's choices for its queues.
pub(super) struct Source {
    pub(super) api: Api,
    pub(super) amqp: AmqpAddress,
    /// The queues that `--force` names.
    pub(super) forced: BTreeSet<String>,
    /// Whether the user has said with `--finish` that all applications have moved.
    pub(super) is_finishing: bool,
    /// Whether RabbitMQ has a port for MQTT.
    pub(super) serves_mqtt: bool,
}

pub(super) struct Host {
    pub(super) name: String,
    /// A client for this virtual host.
    pub(super) client: Client,
    /// The definitions that this process has stored, by the name of the link. Storing one again would change nothing.
    stored: BTreeMap<String, String>,
    delays: Delays,
}

/// A queue of RabbitMQ with everything that is known about it.
pub(super) struct Step<'a> {
    pub(super) queue: &'a SourceQueue,
    pub(super) destination: Option<&'a v1::Queue>,
    pub(super) treatment: Treatment,
    pub(super) link: Option<&'a v1::Link>,
    /// Why this round could not take the step. The other queues continue, and the next round tries again.
    pub(super) error: Option<String>,
}

impl Host {
    pub(super) fn new(name: &str, client: &Client) -> Self {
        Self {
            name: name.to_owned(),
            client: client.vhost(name),
            stored: BTreeMap::new(),
            delays: Delays::default(),
        }
    }

    /// `None` if Quorate does not have the virtual host.
    pub(super) async fn all_links(&self) -> Result<Option<Vec<v1::Link>>, Failure> {
        match self.client.links().await {
            Ok(list) => Ok(Some(list.links)),
            Err(CallError::Refused(refusal)) if refusal.reason == Reason::VhostNotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The links of the migration, by name. `None` if Quorate does not have the virtual host.
    pub(super) async fn links(&self) -> Result<Option<BTreeMap<String, v1::Link>>, Failure> {
        let Some(links) = self.all_links().await? else { return Ok(None) };

        let named = links.into_iter().filter_map(|link| Some((link.key.clone()?.name, link)));
        Ok(Some(named.filter(|(name, _)| name.starts_with(NAME_PREFIX)).collect()))
    }

    /// Takes the next step for each queue. Every step can be repeated, so an error or a crash can end this at any point.
    pub(super) async fn advance(
        &mut self,
        source: &Source,
        snapshot: &HostSnapshot,
    ) -> Result<HostProgress, Failure> {
        let (links, local) = match self.links().await? {
            Some(links) => (links, self.client.queues().await?),
            None => Default::default(),
        };
        if !source.is_finishing {
            self.check_has_stored_links(&links)?;
        }

        let local: BTreeMap<&str, &v1::Queue> = local.iter().map(|queue| (queue.name(), queue)).collect();
        // RabbitMQ lists a connection late, so a consumer that has not moved can appear after the start.
        let is_finishing = source.is_finishing && snapshot.applications.is_empty();

        let mut steps = Vec::new();
        for queue in &snapshot.queues {
            let destination = local.get(queue.name.as_str()).copied();
            let is_forced = source.forced.contains(&queue.name);
            let circumstances = Circumstances { destination, is_forced, is_finishing };
            let treatment = Treatment::of(queue, circumstances);
            let link = links.get(&link_name(&queue.name));

            steps.push(Step { queue, destination, treatment, link, error: None });
        }

        self.spare_delay_queues(source, &mut steps).await;
        self.lift_limits(source, &mut steps).await;

        let links_max = self.links_max(source, snapshot).await;
        let mut errors = self.update_links(source, &steps, &links, links_max).await?;
        for step in &mut steps {
            step.error = errors.remove(&link_name(&step.queue.name)).or(step.error.take());
        }

        let queues = steps.iter().map(QueueProgress::new).collect();
        Ok(HostProgress::new(&self.name, snapshot, queues))
    }

    /// Deletes all links of the migration.
    pub(super) async fn delete_links(&self) -> Result<(), Failure> {
        for name in self.links().await?.unwrap_or_default().keys() {
            self.delete_link(name).await?;
        }

        Ok(())
    }

    /// A run that was left open in another terminal must not create the links again after the migration has ended.
    fn check_has_stored_links(&self, links: &BTreeMap<String, v1::Link>) -> Result<(), Failure> {
        let Some(name) = self.stored.keys().find(|name| !links.contains_key(*name)) else { return Ok(()) };

        let text =
            format!("this run stops, because another command such as --finish has deleted the link {name:?}");
        Err(Failure::Refused(Refusal::new(Reason::LinkNotFound, text)))
    }

    /// Before a queue without consumers is drained, checks that its messages do not wait for their own time to live.
    async fn spare_delay_queues(&mut self, source: &Source, steps: &mut [Step<'_>]) {
        for step in steps.iter_mut().filter(|step| step.treatment == Treatment::Drain) {
            match self.awaits_expiry(source, step).await {
                Ok(false) => {}
                Ok(true) => step.treatment = Treatment::AwaitExpiry,
                Err(failure) => {
                    step.treatment = Treatment::OnDemand;
                    step.error = Some(format!(
                        "cannot see whether it delays messages, so only --force drains it: {failure}"
                    ));
                }
            }
        }
    }

    async fn awaits_expiry(&mut self, source: &Source, step: &Step<'_>) -> Result<bool, Failure> {
        let may_look = delays::may_delay(step.queue)
            && !delays::look_changes_order(step.queue)
            && step.destination.is_some_and(|queue| queue.stats().consumers == 0)
            && !source.forced.contains(&step.queue.name)
            && !self.is_draining(step).await?;

        Ok(may_look && self.delays.head_expires(&source.api, &self.name, step.queue).await?)
    }

    /// Asks the cluster, because an earlier run can have started the drain.
    async fn is_draining(&self, step: &Step<'_>) -> Result<bool, Failure> {
        let Some(key) = step.link.and_then(|link| link.key.as_ref()) else { return Ok(false) };
        let link = self.client.describe_link(key).await?.link.unwrap_or_default();

        Ok(decode_json_value(link.definition.as_bytes())
            .is_ok_and(|definition| definition["src-on-demand"] == false))
    }

    async fn lift_limits(&self, source: &Source, steps: &mut [Step<'_>]) {
        let limited = Vec::from_iter(steps.iter_mut().filter(|step| step.treatment == Treatment::LiftLimit));
        let queues = Vec::from_iter(limited.iter().map(|step| step.queue));

        if !queues.is_empty()
            && let Err(failure) = delivery_limits::lift(&source.api, &self.name, &queues).await
        {
            for step in limited {
                step.error = Some(format!("cannot lift its delivery limit: {failure}"));
            }
        }
    }

    /// The links take at most half of the connections that RabbitMQ still allows.
    async fn links_max(&self, source: &Source, snapshot: &HostSnapshot) -> usize {
        let limits = source.api.list("vhost-limits").await.unwrap_or_default();
        let own = limits.iter().find(|limit| limit["vhost"] == self.name.as_str());
        let allowed = own.and_then(|limit| limit["value"]["max-connections"].as_u64()).unwrap_or(u64::MAX);

        let free = allowed.saturating_sub(snapshot.applications.values().sum());
        usize::try_from(free / 2).unwrap_or(LINKS_MAX).clamp(1, LINKS_MAX)
    }

    /// Returns the errors of the links that the cluster has refused, by the name of the link.
    async fn update_links(
        &mut self,
        source: &Source,
        steps: &[Step<'_>],
        links: &BTreeMap<String, v1::Link>,
        links_max: usize,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let linked = choose_linked(steps, links_max);
        let linked: BTreeMap<String, &Step<'_>> =
            linked.into_iter().map(|step| (link_name(&step.queue.name), step)).collect();

        self.stored.retain(|name, _| linked.contains_key(name) && links.contains_key(name));
        for name in links.keys().filter(|name| !linked.contains_key(*name)) {
            self.delete_link(name).await?;
        }

        let mut errors = BTreeMap::new();
        for (name, step) in linked.into_iter().filter(|(_, step)| step.treatment.wants_link()) {
            let options = LinkOptions {
                is_on_demand: step.treatment != Treatment::Drain,
                must_store: !source.forced.contains(&step.queue.name),
            };
            let definition = link_definition(&source.amqp, &self.name, &step.queue.name, options);

            // A run without `--finish` may still be open, and may have replaced the definition.
            let must_drain = step.treatment == Treatment::Drain && step.queue.messages > Some(0);
            if must_drain || self.stored.get(&name) != Some(&definition) {
                let stored = self.client.put_link(&v1::LinkKey::shovel(&name), &definition, None).await;

                match stored.map_err(Failure::from) {
                    Ok(_) => self.stored.insert(name, definition),
                    // The cluster is unavailable for all queues.
                    Err(failure) if failure.exit() == Exit::Retryable => return Err(failure),
                    Err(failure) => errors.insert(name, format!("cannot create its link: {failure}")),
                };
            }
        }

        Ok(errors)
    }

    async fn delete_link(&self, name: &str) -> Result<(), Failure> {
        match self.client.delete_link(&v1::LinkKey::shovel(name)).await {
            Err(CallError::Refused(refusal)) if refusal.reason == Reason::LinkNotFound => Ok(()),
            result => Ok(result?),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkOptions {
    is_on_demand: bool,
    /// Whether a full queue blocks the link, instead of dropping its oldest message.
    must_store: bool,
}

/// The definition of the shovel for a queue. It contains RabbitMQ's password.
pub(super) fn link_definition(
    amqp: &AmqpAddress,
    virtual_host: &str,
    queue: &str,
    options: LinkOptions,
) -> String {
    let definition = json!({
        "src-uri": amqp.uri(virtual_host),
        "src-queue": queue,
        "src-predeclared": true,
        "src-prefetch-count": PREFETCH,
        "src-on-demand": options.is_on_demand,
        "dest-uri": format!("amqp:///{}", encode(virtual_host)),
        "dest-queue": queue,
        "dest-predeclared": true,
        "dest-keep-address": true,
        "dest-must-store": options.must_store,
    });

    definition.to_string()
}

pub(super) fn link_name(queue: &str) -> String {
    if queue.len() <= QUEUE_NAME_BYTES_MAX && !queue.contains(char::is_control) {
        format!("{NAME_PREFIX}{queue}")
    } else {
        format!("{NAME_PREFIX}{}", fingerprint(queue))
    }
}

/// Chooses the queues that get or keep a link. A link keeps a used queue from expiring. A worker that polls is not a consumer.
pub(super) fn choose_linked<'s, 'a>(steps: &'s [Step<'a>], links_max: usize) -> Vec<&'s Step<'a>> {
    let keeps_link = |step: &Step<'_>| step.link.is_some() && !matches!(step.treatment, Treatment::Leave(_));
    let mut linked: Vec<_> =
        steps.iter().filter(|step| step.treatment.wants_link() || keeps_link(step)).collect();

    linked.sort_by_key(|step| {
        let has_consumers = step.destination.is_some_and(|queue| queue.stats().consumers > 0);
        let has_work = step.queue.messages > Some(0) && (has_consumers || step.treatment == Treatment::Drain);

        let would_expire = has_consumers && step.queue.has("expires");

        Reverse((has_work, would_expire, step.queue.messages > Some(0), has_consumers, step.link.is_some()))
    });
    linked.truncate(links_max);

    linked
}
