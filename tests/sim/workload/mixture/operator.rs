//! Creates the mixture, changes it under traffic, and corrects its settings in the end.

use super::{
    BACK, CONSUMED, DEVICE, DEVICE_PASSWORD, FRONT, LAST, LINKED, Mixture, POLL_INTERVAL, SESSION, SINK,
    STREAM,
};
use crate::oracle::fates::{QueueRecord, ROUTING_KEY, TopicRecord};
use crate::rng::Rng;
use crate::trace;
use crate::workload::now;
use futures::future::join_all;
use quorate_client::{CallError, ConfigureMode, Start};
use quorate_topology::generate::SettingsGenerator;
use quorate_topology::{Declaration, Family, Form, ObjectType, QueueType, Settings, table};
use quorate_types::simulation::reached;
use quorate_types::{Reason, mqtt};
use quorate_wire::v1;
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// A routing key that matches no binding.
const NO_ROUTE: &str = "nowhere";

const GENERATOR: SettingsGenerator<'_> =
    SettingsGenerator { topics: &[BACK, BACK, FRONT], routing_keys: &[ROUTING_KEY, NO_ROUTE] };

/// The queues that must lose nothing.
const WITNESSES: [&str; 4] = [FRONT, BACK, LAST, SINK];

/// A request that has taken longer was perhaps sent twice, and its first copy can still arrive.
const PROMPT_MAX: Duration = Duration::from_millis(300);

impl Mixture {
    pub(super) async fn set_up(&self, rng: &mut Rng) {
        self.announce("is being set up");

        // A dead-letter or alternate topic must exist before its user, and the front must accept publishers.
        let back = draw(ObjectType::Topic, &[LAST], rng);
        let front = draw(ObjectType::Topic, &[BACK], rng).reset(table::INTERNAL);
        for (topic, settings) in [(LAST, Settings::new()), (BACK, back), (FRONT, front)] {
            self.persist(async || self.client.create_topic(topic, settings.clone()).await).await;
            self.persist(async || self.client.create_queue(topic, witness(), &[(topic, ROUTING_KEY)]).await)
                .await;

            let config = Declaration::new(&settings).topic_config();
            self.ledger.borrow_mut().topics.insert(topic, TopicRecord { config, witnessed: Vec::new() });
        }

        let others = [(LINKED, FRONT), (STREAM, FRONT)];
        let creations = CONSUMED.into_iter().chain(others).map(|(name, topic)| {
            let object = if name == STREAM { ObjectType::Stream } else { ObjectType::ALL[rng.index(3)] };
            let settings = draw(object, GENERATOR.topics, rng);

            self.add_record(name, topic, Declaration::new(&settings));
            self.persist(async move || {
                self.client.create_queue(name, settings.clone(), &[(topic, ROUTING_KEY)]).await
            })
        });
        join_all(creations).await;

        self.add_link_and_device(rng).await;
    }

    pub(super) async fn operate(&self, rng: &mut Rng) {
        while self.has_traffic() {
            sleep(rng.ms(100, 1_200)).await;
            if rng.percent(25) {
                self.let_device_read(rng.percent(40)).await;
            }

            let Some(name) = rng.pick(&self.queue_names()) else { return };
            let object = self.ledger.borrow().queues[name].declarations[0].object_type(Family::Queue);

            let action = rng.below(if name == SESSION || name == STREAM { 5 } else { 18 });
            trace::detail(format_args!("the mixture's operator takes action {action} on {name}"));
            match action {
                0..5 => {
                    drop(self.set_policy(name, GENERATOR.policy(object, &mut |end| rng.index(end))).await)
                }
                5..10 => {
                    drop(self.configure(name, &GENERATOR.changes(object, &mut |end| rng.index(end))).await)
                }
                10..14 => drop(self.client.redrive(name, &[]).await),
                14 => self.empty(name, self.client.purge_queue(name)).await,
                15 => self.empty(name, self.client.seek_queue(name, Start::Earliest)).await,
                16 => self.discard_dead_letters().await,
                _ => {
                    self.record(name, |queue| queue.emptied_at = Duration::MAX);

                    // Retry until the outcome is known.
                    while self
                        .client
                        .delete_queue(name)
                        .await
                        .is_err_and(|error| error.refusal().is_retryable())
                    {
                        sleep(POLL_INTERVAL).await;
                    }
                }
            }
        }
    }

    /// Looks for a queue that keeps dead letters, because few do at any moment.
    async fn discard_dead_letters(&self) {
        let queues = self.client.queues().await.unwrap_or_default();
        let keeps_some = |name: &&str| {
            queues.iter().any(|queue| {
                queue.name() == *name && queue.stats().counters.is_some_and(|counters| counters.dead > 0)
            })
        };

        if let Some(name) = self.queue_names().into_iter().find(keeps_some) {
            self.empty(name, self.client.discard(name, &[])).await;
        }
    }

    /// Gives all dead letters a route and redrives the kept ones, until no queue holds anything.
    pub(super) async fn drain(&self) {
        let route = Settings::new().dead_letter_exchange(LAST).dead_letter_routing_key(ROUTING_KEY);
        let corrected = route
            .clone()
            .reset(table::MAX_LENGTH)
            .reset(table::MAX_LENGTH_BYTES)
            .reset(table::CONSUMER_TIMEOUT);
        let mut previous = None;

        for round in 0_u32.. {
            // An earlier change that arrives late can undo the correction.
            for name in self.queue_names().into_iter().filter(|name| *name != STREAM && round % 20 == 0) {
                self.set_policy(name, route.clone()).await.ok();
                if name == SESSION {
                    self.let_device_read(true).await;
                } else {
                    self.configure(name, &corrected).await.ok();
                }
            }

            // The queues answer at different times, so only two equal answers show that nothing moves.
            let routed = self.routed_if_drained().await;
            if routed.is_some() && routed == previous {
                break;
            }
            previous = routed;
            sleep(POLL_INTERVAL).await;
        }

        self.announce("deletes its link");
        while self
            .client
            .delete_link(&link_key())
            .await
            .is_err_and(|error| error.refusal().reason != Reason::LinkNotFound)
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn record(&self, name: &str, change: impl FnOnce(&mut QueueRecord)) {
        if let Some(queue) = self.ledger.borrow_mut().queues.get_mut(name) {
            change(queue);
        }
    }

    /// Number of messages that the queues have ever received. `None` if one still has any.
    async fn routed_if_drained(&self) -> Option<u64> {
        let mut names =
            Vec::from_iter(self.queue_names().into_iter().filter(|name| *name != STREAM).map(str::to_owned));
        names.extend(WITNESSES.map(str::to_owned));
        names.extend(
            [FRONT, BACK].into_iter().filter_map(quorate_machine::delay_queue).map(|name| name.to_string()),
        );

        join_all(names.iter().map(|name| self.routed_if_empty(name))).await.into_iter().sum()
    }

    async fn routed_if_empty(&self, name: &str) -> Option<u64> {
        let described = self.client.describe_queue(name).await;
        if described.as_ref().is_err_and(|error| error.refusal().reason == Reason::QueueNotFound) {
            self.record(name, |queue| queue.is_gone = true);
            return Some(0);
        }

        let queue = described.ok()?;
        let counters = queue.counters();

        let losses = queue.stats().activity.iter().flat_map(|activity| &activity.losses);
        let unauthorized = losses.filter(|loss| loss.cause == "unauthorized").map(|loss| loss.count).sum();
        self.record(name, |queue| queue.unauthorized = queue.unauthorized.max(unauthorized));

        // The device has replaced an expired session with one that has no subscription.
        if name == SESSION && queue.bindings.is_empty() {
            self.record(name, |queue| queue.is_gone = true);
        }
        if counters.ready + counters.leased + counters.delayed + counters.dead == 0 {
            return Some(counters.routed);
        }

        // A dead letter that awaits its move has no expiry time, and must leave by itself unless a witness has it.
        self.announce(format!("has not drained {name}: {counters:?}, {:?}", queue.stats().dead_letters));
        if queue.stats().dead_letters?.oldest_expires_at_ms.is_some() || WITNESSES.contains(&name) {
            self.client.redrive(name, &[]).await.ok();
        }
        None
    }

    async fn add_link_and_device(&self, rng: &mut Rng) {
        let shovel = json!({ "src-uri": "amqp://", "src-queue": LINKED, "src-predeclared": true, "dest-uri": "amqp://", "dest-queue": SINK, "reconnect-delay": 1 });
        self.persist(async || self.client.create_queue(SINK, witness(), &[]).await).await;
        self.persist(async || self.client.put_link(&link_key(), &shovel.to_string(), None).await.map(drop))
            .await;

        if self.shared.workload.users {
            self.add_user_of_device().await;
        }
        self.subscribe_device(rng).await;
        self.persist(async || self.client.bind_topic(FRONT, mqtt::TOPIC, ROUTING_KEY).await).await;
        self.add_record(SESSION, FRONT, Declaration::internal(QueueType::MqttSession, Settings::new()));
    }

    async fn add_user_of_device(&self) {
        let file = json!({
            "users": [{ "name": DEVICE, "password": DEVICE_PASSWORD, "tags": [] }],
            "permissions": [{ "user": DEVICE, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*" }],
        });

        self.persist(async || self.import(&file).await).await;
    }

    async fn let_device_read(&self, may_read: bool) {
        if !self.shared.workload.users {
            return;
        }
        self.record(SESSION, |queue| queue.was_forbidden |= !may_read);

        let permission = v1::TopicPermission {
            vhost: "/".to_owned(),
            topic: mqtt::TOPIC.to_owned(),
            write: String::new(),
            read: if may_read { ".*" } else { "^other$" }.to_owned(),
        };
        self.client.set_topic_permission(DEVICE, permission).await.ok();
    }

    async fn import(&self, definitions: &Value) -> Result<(), CallError> {
        let file = definitions.to_string().into();
        let request = v1::ImportDefinitionsRequest { file, allow_deletion: true, ..Default::default() };

        self.client.import_definitions(request).await.map(drop)
    }

    fn add_record(&self, name: &'static str, topic: &'static str, declaration: Declaration) {
        self.ledger
            .borrow_mut()
            .queues
            .insert(name, QueueRecord { topic, declarations: vec![declaration], ..QueueRecord::default() });
    }

    fn queue_names(&self) -> Vec<&'static str> {
        self.ledger.borrow().queues.keys().copied().collect()
    }

    /// Names every changeable setting, so that the result does not depend on which earlier requests have arrived.
    async fn configure(&self, name: &str, changes: &Settings) -> Result<(), CallError> {
        let first = self.ledger.borrow().queues[name].declarations[0].clone();
        let changed = Declaration { current: first.current.changed_by(changes), ..first };

        let changeable = changed
            .object_type(Family::Queue)
            .settings()
            .filter(|setting| !setting.is_fixed && setting.form != Form::Policy);
        let all: Settings =
            changeable.map(|setting| (setting.key, changed.current.get(setting).cloned().into())).collect();

        self.record(name, |queue| queue.declarations.push(changed));
        self.client.configure_queue(name, &all, ConfigureMode::AllowDeletion).await.map(drop)
    }

    async fn set_policy(&self, name: &str, settings: Settings) -> Result<(), CallError> {
        let definition =
            Map::from_iter(settings.iter().map(|(key, value)| (key.to_owned(), value.to_json())));
        let policy =
            json!({ "vhost": "/", "name": name, "pattern": format!("^{name}$"), "definition": definition });

        self.record(name, |queue| queue.policies.push(settings.clone()));
        self.import(&json!({ "policies": [policy] })).await?;
        record_probes(&settings);
        Ok(())
    }

    async fn empty(&self, name: &str, request: impl Future<Output = Result<u64, CallError>>) {
        let started = now();
        let is_final = request.await.is_ok() && now() < started + PROMPT_MAX;

        self.record(name, |queue| {
            queue.emptied_at = if is_final { now().max(queue.emptied_at) } else { Duration::MAX }
        });
    }

    async fn persist(&self, request: impl AsyncFn() -> Result<(), CallError>) {
        while let Err(error) = request().await {
            self.announce(format!("cannot be set up: {error}"));
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn draw(object: ObjectType, topics: &[&str], rng: &mut Rng) -> Settings {
    let settings = SettingsGenerator { topics, ..GENERATOR }.declaration(object, &mut |end| rng.index(end));

    trace::line(format_args!("the mixture declares {settings:?}"));
    record_probes(&settings);
    settings
}

fn link_key() -> v1::LinkKey {
    v1::LinkKey { component: "shovel".to_owned(), name: LINKED.to_owned() }
}

fn record_probes(settings: &Settings) {
    table::ALL
        .iter()
        .filter(|setting| settings.get(setting).is_some())
        .for_each(|setting| reached(setting.key));
}

/// The expired messages of a witness wait for a route until they are redriven.
fn witness() -> Settings {
    Settings::new().dead_letter_exchange(LAST).dead_letter_routing_key(NO_ROUTE)
}
