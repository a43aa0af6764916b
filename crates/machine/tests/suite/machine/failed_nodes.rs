//! Tests of the consumers of a node that has failed, while its session is still open.

use crate::common::{self, Driver, bind, create_queue, identity, positions, queue_name};
use quorate_machine::{ConsumerIdentity, ConsumerMode, Effect, NodeFailure, SessionOp, VhostOp};
use quorate_topology::QueueConfig;
use quorate_types::{ConsumerId, Limits, SessionId};

struct TwoNodes {
    driver: Driver,
    failing: SessionId,
    healthy: SessionId,
}

impl TwoNodes {
    fn new(config: QueueConfig, limits: Limits) -> Self {
        let mut driver = Driver::with_limits(common::VHOST, limits);
        let failing = driver.open_node_session(1, 1);
        let healthy = driver.open_node_session(2, 1);

        driver.create_topic(healthy, "t");
        driver.run_ok(healthy, create_queue("s", config));
        driver.run_ok(healthy, bind("t", "s", "#"));
        Self { driver, failing, healthy }
    }

    fn attach_to_failing(&mut self, number: u8, epoch: u64) -> ConsumerId {
        let consumer = ConsumerId { session: self.failing, number: number.into() };
        let op = VhostOp::Attach {
            consumer,
            queue: queue_name("s"),
            credit: 100,
            priority: 0,
            identity: identity(number, epoch),
            mode: ConsumerMode::Normal,
            held: Vec::new(),
        };

        self.driver.run_ok(self.failing, op);
        consumer
    }

    fn publish(&mut self) -> Vec<Effect> {
        self.driver.publish(self.healthy, "t", &[("a", 1)])
    }

    fn set_failure(&mut self, failure: Option<NodeFailure>) -> Vec<Effect> {
        let (_, effects) =
            self.driver.run_leader(SessionOp::SetNodeFailure { session: self.failing, failure });
        self.driver.machine = self.driver.reloaded();
        self.driver.check();
        effects
    }
}

#[test]
fn silent_node_keeps_its_leases_and_gets_new_ones_after_it_recovers() {
    let mut nodes = TwoNodes::new(QueueConfig::default(), Limits::default());
    nodes.attach_to_failing(1, 1);
    nodes.publish();

    nodes.set_failure(Some(NodeFailure { last_index: 0, has_exited: false }));
    let late = nodes.attach_to_failing(2, 1);
    nodes.publish();
    assert_eq!(nodes.driver.queue("s").stats.counters.leased, 1);

    assert_eq!(positions(&nodes.set_failure(None), late), [(1, 1)]);
}

#[test]
fn exit_frees_only_the_leases_of_consumers_that_cannot_attach_again() {
    let mut nodes = TwoNodes::new(QueueConfig::default(), Limits { transitions_max: 3, ..Limits::default() });
    let resumable = nodes.attach_to_failing(1, 1);
    nodes.attach_to_failing(2, ConsumerIdentity::LAST_EPOCH);
    for _ in 0..20 {
        nodes.publish();
    }

    nodes.set_failure(Some(NodeFailure { last_index: u64::MAX, has_exited: true }));
    nodes.driver.advance(0);

    assert_eq!(nodes.driver.queue("s").stats.counters.ready, 10);
    assert_eq!(nodes.driver.state().outstanding_of(resumable), 10);
    assert_eq!(nodes.driver.consumers().len(), 1);
}

#[test]
fn lease_that_began_after_the_failure_pays_no_attempt() {
    let config = QueueConfig { max_attempts: Some(1), ..Default::default() };
    let mut nodes = TwoNodes::new(config, Limits::default());
    nodes.attach_to_failing(1, ConsumerIdentity::LAST_EPOCH);
    nodes.publish();
    let last_index = nodes.driver.machine.applied().unwrap().index;
    nodes.publish();

    nodes.set_failure(Some(NodeFailure { last_index, has_exited: true }));

    let counters = nodes.driver.queue("s").stats.counters;
    assert_eq!([counters.dead, counters.ready], [1, 1]);
}
