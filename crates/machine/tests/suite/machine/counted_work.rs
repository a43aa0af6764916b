//! Checks that counted work is real work: the limits on an entry protect the replicas only if the steps are honest.
//!
//! Each kind of operation is applied to each kind of large object, in a small and in a large virtual host. The further CPU
//! time in the large one must be covered by its further steps. The work of a checkpoint is its rows.

use crate::common::{self, Driver, Step, cpu_time, queue_name, topic};
use bytes::Bytes;
use quorate_machine::{
    Batch, ConsumerMode, DeadLetterRange, Declare, Envelope, MessageOptions, MqttConnect, MqttOp,
    MqttOptions, Op, Origin, Publishes, RetainedChange, Settlement, Start, Verdict, VhostOp,
};
use quorate_topology::{Declaration, Settings};
use quorate_types::mqtt::{
    self, ClientId, Qos, RetainHandling, Subscription, SubscriptionOptions, TopicFilter,
};
use quorate_types::{ConsumerId, Limits, LogId, Millis, Selector, SessionId};
use std::time::Duration;

const SMALL: u64 = 60;
const LARGE: u64 = 1_000;

/// A step may take this many times as long as a step of routing to many queues.
const STEP_TOLERANCE: u32 = 4;

/// Deeper trees and cold caches make any operation a few times slower, and add the time of some steps.
const SLOWDOWN_MAX: u32 = 4;
const FREE_STEPS: u64 = 30;

/// Each is large in the way that its name says, and has a topic of the same name.
const QUEUES: [&str; 9] =
    ["fragmented", "scheduled", "leased", "consumers", "bindings", "kept", "blocked", "full", "fan-out"];

/// The levels of a long topic name.
const LEVELS: u64 = 120;

struct LargeVhost {
    driver: Driver,
    session: SessionId,
    size: u64,
}

/// An operation that is applied some milliseconds after the last entry.
struct Trial {
    name: String,
    op: Op,
    fragment: Bytes,
    after_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Work {
    time: Duration,
    steps: u64,
}

impl LargeVhost {
    fn new(size: u64) -> Self {
        // With small pages, the small virtual host has packed ones too.
        let mut driver =
            Driver::with_limits(common::VHOST, Limits { page_records_max: 16, ..Limits::default() });
        let session = driver.open_node_session(1, 1);
        let mut vhost = Self { driver, session, size };

        vhost.add_queues();
        vhost.add_devices();
        vhost.driver.machine.take_changes();
        vhost
    }

    fn run(&mut self, op: impl Into<Op>) {
        self.driver.run_ok(self.session, op);
    }

    fn consumer(&self, number: u64) -> ConsumerId {
        ConsumerId { session: self.session, number }
    }

    fn add_queues(&mut self) {
        let dying = Settings::new().message_ttl(Duration::from_millis(1)).dead_letter_exchange("full");

        for name in QUEUES {
            let settings = match name {
                "blocked" => dying.clone(),
                "full" => Settings::new().max_length(1),
                _ => Settings::new(),
            };
            self.run(Declare::topic(
                topic(name),
                Declaration::new(&Settings::new().retention_bytes(1 << 30)),
            ));
            self.run(declare(name, &settings));
            self.run(common::bind(name, name, "x"));
        }

        for number in 0..self.size {
            for name in ["fragmented", "scheduled", "leased", "kept", "blocked"] {
                let options = MessageOptions {
                    delay_ms: if name == "scheduled" { 5_000 + number } else { 0 },
                    ..MessageOptions::default()
                };
                let step = self.driver.publish_with_step(
                    self.session,
                    name,
                    &[("x", 1, options), ("y", 1, options)],
                );
                self.driver.run_step(&step).0.unwrap();
            }

            let name = format!("q{number}");
            self.run(declare(&name, &Settings::new().expires(Duration::from_secs(60))));
            self.run(common::bind("fan-out", &name, "x"));
            self.run(common::bind("bindings", "bindings", &format!("{name}.*")));
            self.run(common::attach(self.consumer(10_000 + number), "consumers", 1));
        }

        let rejecting = self.consumer(50);
        self.run(common::attach(rejecting, "kept", 10_000));
        self.driver.settle(rejecting, 0, self.size - 1, 1, Verdict::Reject);

        for (number, name) in (1..).zip(QUEUES) {
            self.run(common::attach(self.consumer(number), name, if name == "leased" { 10_000 } else { 1 }));
        }
        self.driver.advance(2);
        self.driver.move_dead_letters();
    }

    /// The device `hub` has repeated a subscription, and has many filters. The absent devices have long filters.
    fn add_devices(&mut self) {
        let hub = self.consumer(100);
        self.driver.create_topic(self.session, mqtt::TOPIC);
        self.run(connect(hub, "hub"));

        for number in 0..self.size {
            let (op, fragment) = retain(hub, &format!("state.{number}"));
            let step = Step { fragment, ..self.driver.step(self.session, op) };
            self.driver.run_step(&step).0.unwrap();

            self.run(subscribe(hub, "state/0", Qos::AtLeastOnce));
            self.run(subscribe(hub, &format!("other/{number}/+"), Qos::AtLeastOnce));
        }

        (0..10).for_each(|number| self.add_absent_device(number));
    }

    fn add_absent_device(&mut self, number: u64) {
        let absent = self.consumer(200 + number);
        self.run(connect(absent, &format!("absent{number}")));

        for place in 0..self.size / 20 {
            let levels = Vec::from_iter((0..LEVELS).map(|level| if level == place { "+" } else { "" }));
            self.run(subscribe(absent, &format!("d/{}/z", levels.join("/")), Qos::AtMostOnce));
        }
        self.run(subscribe(absent, "d/#", Qos::AtLeastOnce));
        self.run(VhostOp::Detach { consumer: absent, written: 0, is_lost: false });
    }

    fn trials(&self) -> Vec<Trial> {
        let mut trials = Vec::new();
        let session = ClientId::parse("hub").unwrap().queue_name();

        for (number, name) in (1..).zip(QUEUES).chain([(100, session.as_str())]) {
            let source = if number == 100 { mqtt::TOPIC } else { name };
            trials.extend(
                self.operations_on(name, source, self.consumer(number))
                    .into_iter()
                    .map(|op| Trial::new(name, op, Bytes::new())),
            );

            for routing_key in ["x", &format!("d.{}x", ".".repeat(LEVELS.try_into().unwrap()))] {
                let (publish, fragment) = common::publish(source, &[(routing_key, 1)]);
                trials.push(Trial::new(name, publish.into(), fragment));
            }
        }

        let hub = self.consumer(100);
        for text in ["state/0", "state/#", "+/0", "other/0/+", "$share/group/new"] {
            let filter = TopicFilter::parse(text).unwrap();
            let unsubscribe = MqttOp::Unsubscribe { consumer: hub, filter: filter.clone() };

            for op in [subscribe(hub, text, Qos::AtMostOnce), unsubscribe, MqttOp::DeleteRetained { filter }]
            {
                trials.push(Trial::new(text, op.into(), Bytes::new()));
            }
        }
        trials.extend(
            ["hub", "absent0", "new"]
                .map(|device| Trial::new(device, connect(self.consumer(999), device).into(), Bytes::new())),
        );

        let (op, fragment) = retain(hub, "state.0");
        trials.push(Trial::new("hub", op.into(), fragment));
        trials.extend(
            [0, 6_000, 10_000, 1 << 32].map(|after_ms| Trial {
                after_ms,
                ..Trial::new(&after_ms.to_string(), Op::Tick, Bytes::new())
            }),
        );
        trials
    }

    fn operations_on(&self, name: &str, source: &str, consumer: ConsumerId) -> Vec<Op> {
        let queue = || queue_name(name);
        let all = || vec![DeadLetterRange::ALL];
        let to_start = || Start::Offset(0);

        let mut ops = vec![
            VhostOp::Purge { queue: queue(), before: None },
            VhostOp::Purge { queue: queue(), before: Some(u64::MAX) },
            VhostOp::Seek { queue: queue(), to: to_start() },
            VhostOp::PreviewSeek { queue: queue(), to: to_start() },
            VhostOp::SetPaused { queue: queue(), paused: true, user: None },
            VhostOp::RenewQueue { queue: queue(), is_poll: false },
            VhostOp::Detach { consumer, written: u64::MAX, is_lost: false },
            VhostOp::MakePassive { consumer },
            VhostOp::SetCredit { consumer, credit: 10_000 },
            VhostOp::Cancel { topic: topic(source), offset: 20 },
            VhostOp::DeleteTopic { topic: topic(source), if_unused: false },
            VhostOp::Unbind { topic: topic(source), queue: queue(), selector: common::selector("x") },
            VhostOp::BindTopic {
                from: topic("full"),
                to: topic(source),
                selectors: vec![common::selector("#")],
            },
        ];

        for mode in [ConsumerMode::Normal, ConsumerMode::Exclusive, ConsumerMode::Passive] {
            ops.push(VhostOp::Attach {
                consumer: self.consumer(999),
                queue: queue(),
                credit: 100,
                priority: 1,
                identity: None,
                mode,
                held: Vec::new(),
            });
        }
        for verdict in [Verdict::Ack, Verdict::Nack, Verdict::Reject] {
            let ranges =
                [0, LARGE].map(|last| Settlement { first: 0, last, attempt: 1, verdict, failure: None });
            ops.extend(ranges.map(|range| VhostOp::Settle { consumer, settlements: vec![range] }));
        }

        let evicting = Settings::new().overflow("drop-head");
        let changes = [
            evicting.clone().max_length(1),
            evicting.max_length_bytes(100),
            Settings::new().dead_letter_bytes_max(1),
        ];
        ops.extend(changes.map(|changes| common::configure_queue(name, changes)));

        let others = [
            common::delete_queue(name),
            common::bind(source, name, "new.#"),
            common::bind_from(source, "q0", &["#"], Start::Offset(0)),
            common::configure_topic(topic(source), Default::default()),
            common::redrive(queue(), all()),
            common::redrive_to_origin(queue(), all()),
            common::discard(queue(), all()),
        ];
        ops.into_iter().map(Op::from).chain(others).collect()
    }

    /// Applies an operation to a copy of the virtual host.
    fn measure(&self, trial: &Trial) -> Work {
        let mut machine = self.driver.machine.clone();
        let mut apply = |number: u64, op: Op, block: Bytes, after_ms: u64| {
            let sequence = self.driver.last_sequence(self.session) + 1 + number;
            let origin = if op == Op::Tick {
                Origin::Unnumbered
            } else {
                Origin::Session { session: self.session, sequence }
            };
            let batch = Batch {
                timestamp: Millis::new(self.driver.time + after_ms),
                ops: vec![Envelope { origin, op }],
                block,
            };

            let start = cpu_time();
            let steps =
                machine.apply(LogId { term: 1, index: self.driver.log.len() as u64 + number }, &batch).steps;
            Work { time: cpu_time() - start, steps }
        };

        // The copy shares the filters of a session with the original until they change.
        if matches!(trial.op, Op::Vhost(VhostOp::Mqtt(_))) {
            apply(0, subscribe(self.consumer(100), "own", Qos::AtMostOnce).into(), Bytes::new(), 0);
        } else {
            apply(
                0,
                VhostOp::RenewQueue { queue: queue_name("full"), is_poll: false }.into(),
                Bytes::new(),
                0,
            );
        }
        apply(1, trial.op.clone(), trial.fragment.clone(), trial.after_ms)
    }
}

impl Trial {
    fn new(target: &str, op: Op, fragment: Bytes) -> Self {
        Self { name: format!("{target}: {:.150}", format!("{op:?}")), op, fragment, after_ms: 0 }
    }
}

fn declare(name: &str, settings: &Settings) -> Declare {
    Declare::queue(queue_name(name), Declaration::new(settings))
}

fn connect(consumer: ConsumerId, device: &str) -> MqttOp {
    let client_id = ClientId::parse(device).unwrap();

    MqttOp::Connect(MqttConnect {
        consumer,
        client_id,
        user: None,
        replaces: None,
        limits_due_wills: false,
        clean_start: false,
        expiry_secs: u32::MAX,
        absence_max: None,
        will: None,
        credit: 1,
    })
}

fn subscribe(consumer: ConsumerId, filter: &str, qos: Qos) -> MqttOp {
    let options = SubscriptionOptions { qos, ..SubscriptionOptions::default() };

    MqttOp::Subscribe {
        consumer,
        subscription: Subscription {
            filter: TopicFilter::parse(filter).unwrap(),
            options,
            retain_handling: RetainHandling::Always,
        },
    }
}

fn retain(consumer: ConsumerId, routing_key: &str) -> (MqttOp, Bytes) {
    let mqtt = Some(MqttOptions {
        qos: Qos::AtLeastOnce,
        retained: RetainedChange::Replace,
        packet_id: 0,
        checksum: 0,
    });
    let (publish, fragment) = common::publish_with(
        mqtt::TOPIC,
        &[(routing_key, 1, MessageOptions { mqtt, ..MessageOptions::default() })],
    );

    (MqttOp::Publish { consumer, publishes: Publishes::new(&[publish]), closes_on_refusal: false }, fragment)
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn work_of_no_operation_grows_faster_than_its_steps() {
    let small = LargeVhost::new(SMALL);
    let large = LargeVhost::new(LARGE);
    let (publish, fragment) = common::publish("fan-out", &[("x", 1)]);
    let reference = Trial::new("reference", publish.into(), fragment);

    let mut unit = large.measure(&reference);
    let mut failures = Vec::new();
    for trial in large.trials() {
        // A packet can have thousands of filters. The leader spreads them over entries by their estimates.
        if matches!(trial.op, Op::Vhost(VhostOp::Mqtt(_))) {
            let estimate = large.driver.machine.steps_of(&trial.op);
            let steps = large.measure(&trial).steps;
            failures.extend(
                (steps > 3 * (estimate + FREE_STEPS))
                    .then(|| format!("{}: {steps} steps, estimated {estimate}", trial.name)),
            );
        }

        // Other processes slow a measurement down, so only a repeated excess counts.
        let excesses = (0..4).map(|attempt| {
            if attempt > 0 {
                unit = large.measure(&reference);
            }

            let [before, after] = [&small, &large].map(|vhost| vhost.measure(&trial));
            let steps = u32::try_from(after.steps.saturating_sub(before.steps) + FREE_STEPS).unwrap();
            let allowed = before.time * SLOWDOWN_MAX
                + unit.time * steps / u32::try_from(unit.steps).unwrap() * STEP_TOLERANCE;
            (after.time > allowed)
                .then(|| format!("{}: from {before:?} to {after:?}, allowed {allowed:?}", trial.name))
        });
        failures.extend(excesses.collect::<Option<Vec<_>>>().and_then(|mut all| all.pop()));
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The CPU time for each row of a checkpoint that follows `count` bindings between the same two objects.
fn checkpoint_time_per_row(count: u32, bind: fn(Vec<Selector>) -> VhostOp) -> Duration {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "source");
    driver.create_topic(session, "target");
    driver.run_ok(session, declare("target", &Settings::new()));
    driver.machine.take_changes();

    let selectors = (0..count).map(|number| common::selector(&format!("user.{number}")));
    driver.run_ok(session, bind(selectors.collect()));

    // Other processes slow a measurement down, so the fastest one counts.
    let times = (0..3).map(|_| {
        let mut machine = driver.machine.clone();
        let start = cpu_time();

        assert!(machine.take_changes().len() >= count as usize);
        cpu_time() - start
    });
    times.min().unwrap() / count
}

#[test]
fn work_of_a_checkpoint_grows_only_with_its_rows() {
    let to_queue: fn(_) -> _ = |selectors| VhostOp::Bind {
        topic: topic("source"),
        queue: queue_name("target"),
        selectors,
        start: Start::Latest,
        create_topic: false,
    };
    let to_topic: fn(_) -> _ =
        |selectors| VhostOp::BindTopic { from: topic("source"), to: topic("target"), selectors };

    for bind in [to_queue, to_topic] {
        let few = checkpoint_time_per_row(200, bind);
        let many = checkpoint_time_per_row(8_000, bind);

        assert!(many <= few * SLOWDOWN_MAX, "a row takes {few:?} among 200, and {many:?} among 8,000");
    }
}
