//! The end of a case: the consumers take everything, and the virtual host must come to rest.

use super::actions::{BY_NAME, DEVICES};
use super::cycle::Cycle;
use super::host::Host;
use super::oracle::{leads_nowhere, needs_route};
use super::snapshot::{QueueContent, QueuedCopy};
use crate::common::{self, queue_name};
use quorate_machine::{
    ConfigureMode, ConsumerMode, Declare, Entity, PermissionsChecksum, Settlement, TopicBindingView, Verdict,
    VhostOp, delayed_topic,
};
use quorate_topology::{AppliedPolicies, Declaration, QueueType, Settings, table};

/// Longer than every delay and backoff of the test.
const PAUSE_MS: u64 = 70_000;

/// Longer than every retention and deduplication window.
const FOREVER_MS: u64 = 20 * 365 * 86_400_000;

/// The queue that receives all dead letters in the end.
const LAST_STOP: &str = "last";

impl Host {
    pub(super) fn drain(&mut self) {
        self.wait(PAUSE_MS);
        self.check_disk();
        self.check_waiting_is_free();

        self.correct_settings();
        self.attach_everywhere();
        self.unpark_everywhere();
        let is_drained = (0..50).any(|_| {
            self.wait(PAUSE_MS);
            self.ack_all();
            self.snapshot.copies().all(|copy| copy.is_dead() && !copy.awaits_move())
        });
        assert!(
            is_drained,
            "a message is stranded: {:?}",
            self.snapshot
                .queues
                .iter()
                .map(|queue| (&queue.view.stats.name, queue.copies.first()))
                .collect::<Vec<_>>()
        );
        self.check_disk();

        self.wait(FOREVER_MS);
        assert_eq!(self.driver.machine.next_due(), None, "a task still writes");
    }

    fn unpark_everywhere(&mut self) {
        for consumer in self.driver.consumers() {
            while let Some(op) =
                self.driver.state().mqtt_unpark(consumer.consumer, PermissionsChecksum::default())
            {
                assert!(self.run(op));
            }
        }
    }

    /// The leader has no work, so each dead letter that still awaits its move must have a reason.
    pub(super) fn check_waits(&self) {
        for queue in &self.snapshot.queues {
            for copy in queue.copies.iter().filter(|copy| copy.awaits_move()) {
                assert!(
                    self.may_wait(queue, copy),
                    "a move waits without a reason: {}, {copy:?}",
                    queue.view.stats.name
                );
            }
        }
    }

    fn may_wait(&self, queue: &QueueContent, copy: &QueuedCopy) -> bool {
        let configs = self.ledger.settings_of(queue, copy);
        let latest = configs.iter().rfind(|config| config.dead_letter_topic.is_some()).unwrap();
        let candidates = if queue.view.config.dead_letter_topic.is_some() {
            std::slice::from_ref(latest)
        } else {
            configs
        };
        let routes_with = |config| self.ledger.routes_of(&self.snapshot, queue, copy, config);

        let has_no_route = candidates
            .iter()
            .flat_map(routes_with)
            .any(|routes| leads_nowhere(&self.snapshot, &routes, &Cycle::of(queue, copy)));
        let mut destinations =
            configs.iter().flat_map(routes_with).flat_map(|routes| routes.queues.into_keys());

        if configs[0].queue_type == QueueType::Delay {
            return has_no_route && needs_route(copy);
        }
        configs[0].dead_letter_at_least_once
            && (has_no_route || destinations.any(|id| self.is_full(self.snapshot.queue(id).unwrap())))
    }

    fn is_full(&self, queue: &QueueContent) -> bool {
        let limit = queue.view.config.backlog;
        let counted = queue.copies.iter().filter(|copy| !(copy.is_dead() || copy.is_leased()));
        let sizes = Vec::from_iter(counted.map(|copy| self.ledger.size_of(&copy.stored)));

        limit.rejects_publishes()
            && limit.exceeded_by(sizes.len() as u64 + 1, sizes.iter().sum::<u64>() + 1).is_some()
    }

    fn check_waiting_is_free(&mut self) {
        let counters =
            |host: &Self| Vec::from_iter(host.snapshot.queues.iter().map(|queue| queue.view.stats.counters));
        let before = counters(self);
        let moves = self.moves;

        self.wait(PAUSE_MS);
        assert!(self.moves == moves || counters(self) != before, "waiting dead letters are proposed again");
    }

    fn check_disk(&mut self) {
        assert!((0..1_000).any(|_| !self.rewrite()), "the leader never stops copying");

        let retaining = self
            .snapshot
            .topics
            .iter()
            .filter(|topic| topic.view.config.has_retention() || topic.view.config.compacted);
        let needed = retaining
            .flat_map(|topic| &topic.messages)
            .chain(self.snapshot.copies().map(|copy| &copy.stored));
        let needed: u64 = needed.map(|stored| self.ledger.size_of(stored)).sum();

        let entries = self.driver.machine.live_blocks().into_iter();
        let used: usize =
            entries.map(|index| self.driver.log[usize::try_from(index).unwrap()].1.block.len()).sum();
        assert!(used as u64 <= 2 * needed, "the disk holds too much: {used} bytes for {needed}");
    }

    /// Gives every dead letter a route, and lifts the limits of 0, under which a queue never takes a message.
    fn correct_settings(&mut self) {
        assert!(self.run(Declare::queue(queue_name(LAST_STOP), Declaration::NONE)));
        let route = Settings::new().dead_letter_exchange(BY_NAME).dead_letter_routing_key(LAST_STOP);

        for view in self.driver.state().queues() {
            let queue_type = view.config.queue_type;
            let mut changes = route.clone();
            if view.config.backlog.messages_max == Some(0) || view.config.backlog.bytes_max == Some(0) {
                changes = changes.reset(table::MAX_LENGTH).reset(table::MAX_LENGTH_BYTES);
            }

            if queue_type.is_mqtt() || !queue_type.is_internal() {
                let policies = Some(Box::new(AppliedPolicies {
                    definition: route.clone(),
                    ..AppliedPolicies::default()
                }));
                let object = Entity::Queue(view.stats.name.clone());
                self.run(VhostOp::Configure {
                    object,
                    changes: Settings::new(),
                    policies,
                    mode: ConfigureMode::AllowDeletion,
                });
            }
            if !queue_type.is_internal() {
                self.run(common::configure_queue(view.stats.name.as_str(), changes));
            }
            if let Some(topic) = delayed_topic(view.stats.name.as_str()) {
                // One of these fits the topic's routing.
                for filter in ["#", "all:1"] {
                    self.run(common::bind(topic, LAST_STOP, filter));
                }
                self.unbind_others(topic);
            }
        }
    }

    /// A topic that routes by hash can choose a queue on the dead letter's own cycle, which is no route.
    fn unbind_others(&mut self, topic: &str) {
        let forwards =
            self.snapshot.topic_named(topic).map(|view| view.topic_bindings.clone()).unwrap_or_default();
        for TopicBindingView { from, to, selector } in forwards {
            self.run(VhostOp::UnbindTopic { from, to, selector });
        }

        for view in
            self.driver.state().queues().into_iter().filter(|view| view.stats.name.as_str() != LAST_STOP)
        {
            for binding in view.bindings.into_iter().filter(|binding| binding.topic.as_str() == topic) {
                self.run(VhostOp::Unbind {
                    topic: binding.topic,
                    queue: view.stats.name.clone(),
                    selector: binding.selector,
                });
            }
        }
    }

    fn attach_everywhere(&mut self) {
        DEVICES.into_iter().for_each(|device| self.connect(device, 1_000));

        for view in self.driver.state().queues() {
            self.run(VhostOp::SetPaused { queue: view.stats.name.clone(), paused: false, user: None });
            self.attach(&view, 1_000, ConsumerMode::Normal);
        }
    }

    fn ack_all(&mut self) {
        while self.snapshot.copies().any(QueuedCopy::is_leased) {
            for consumer in self.driver.consumers() {
                if let Some(lease) = self.driver.state().leases_of(consumer.consumer).first() {
                    self.settle(
                        &consumer,
                        Settlement {
                            first: 0,
                            last: u64::MAX - 1,
                            attempt: lease.attempt,
                            verdict: Verdict::Ack,
                            failure: None,
                        },
                    );
                }
            }
            self.wait(0);
        }
    }
}
