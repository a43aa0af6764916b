//! Scenarios in which one node stays sick. Unlike the random seeds, they use the timeouts of production.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::{first_seeds, one_core};
use quorate_amqp::client::ClientError;
use quorate_amqp::codec::method::{BasicConsume, ExchangeDeclare, QueueBind, QueueDeclare};
use quorate_client::{Client, Message, PublisherOptions};
use quorate_node::{Config, ConsensusOptions};
use quorate_sim::{ClientTask, PeerLoss, Scenario, Sickness};
use quorate_types::GroupId;
use std::time::Duration;
use tokio::time::sleep;

const GROUP: GroupId = GroupId::new(1);

fn production_timeouts(config: &mut Config) {
    config.consensus = ConsensusOptions::default();
    config.session_timeout = Config::default().session_timeout;
    config.operation_timeout = Config::default().operation_timeout;
}

fn problems(scenario: &mut Scenario, asked: u64) -> Vec<String> {
    scenario
        .status(asked)
        .problems
        .into_iter()
        .map(|problem| format!("{} {}", problem.code, problem.text))
        .collect()
}

/// Makes the leader sick in one run, and a follower in another. The status must then have a problem with this code.
fn assert_survived(sickness: Sickness, code: Option<&'static str>) {
    let _core = one_core();

    for (seed, offset) in first_seeds(5).flat_map(|seed| [(seed, 0), (seed, 1)]) {
        Scenario::run(seed, production_timeouts, move |scenario| {
            let sick = (scenario.leader(GROUP).unwrap() - 1 + offset) % 3 + 1;
            let violation = scenario.check_progress(sick, sickness);
            assert!(violation.is_none(), "{violation:?}, with the node {offset} after the leader");

            let Some(code) = code else { return };
            scenario.advance(Duration::from_secs(5));
            let problems = problems(scenario, sick % 3 + 1);
            assert!(
                problems.iter().any(|problem| problem.starts_with(&format!("{code} node {sick}"))),
                "{problems:?}"
            );
        });
    }
}

#[test]
fn clients_of_a_killed_node_are_replaced_at_once() {
    assert_survived(Sickness::Killed, None);
}

#[test]
fn silent_node_gets_no_new_messages() {
    assert_survived(Sickness::Silent, None);
}

#[test]
fn one_way_links_harm_no_client() {
    assert_survived(Sickness::Loses(PeerLoss::Inbound), Some("PEER_PORT_UNREACHABLE"));
    assert_survived(Sickness::Loses(PeerLoss::Outbound), Some("CANNOT_REACH_PEERS"));
}

#[test]
fn node_that_loses_large_frames_harms_no_client() {
    assert_survived(Sickness::Loses(PeerLoss::LargeFrames), Some("LARGE_PACKETS_LOST"));
}

#[test]
fn hanging_or_slow_disk_harms_no_client() {
    assert_survived(Sickness::HangingDisk, Some("DISK_HANGS"));
    assert_survived(Sickness::SlowDisk, Some("NODE_SLOW"));
}

#[test]
fn leader_that_cannot_replicate_for_an_unknown_reason_hands_over() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let leader = scenario.leader(GROUP).unwrap();
        let violation = scenario.check_progress(leader, Sickness::Loses(PeerLoss::SentEntries));

        assert!(violation.is_none(), "{violation:?}");
        assert!(
            problems(scenario, leader % 3 + 1).iter().any(|problem| problem.starts_with("CANNOT_REPLICATE"))
        );
    });
}

#[test]
fn equally_slow_disks_keep_their_leader() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let leader = scenario.leader(GROUP);
        (1..=3).for_each(|node| scenario.set_disk_latency(node, Duration::from_millis(400)));

        let publishing = scenario.spawn(None, async |client: Client| {
            client.create_topic("t", Default::default()).await.unwrap();
            let publisher = client.publisher(PublisherOptions::default());
            for _ in 0..60 {
                publisher.publish("t", Message::new("job")).await.unwrap();
            }
        });

        scenario.wait_until(|scenario| {
            assert_eq!(scenario.leader(GROUP), leader);
            publishing.is_done()
        });
    });
}

#[test]
fn nodes_with_wrong_clocks_do_not_hand_over_to_a_silent_one() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        scenario.jump_clock(1, -20_000);
        scenario.jump_clock(3, 20_000);
        scenario.wait_until(|scenario| scenario.leads(2, GROUP));

        let violation = scenario.check_progress(2, Sickness::Silent);
        assert!(violation.is_none(), "{violation:?}");
    });
}

#[test]
fn slow_leader_hands_over_although_another_disk_was_slow_recently() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let first = scenario.leader(GROUP).unwrap();
        scenario.set_disk_latency(first, Duration::from_millis(400));
        scenario
            .run_client(async |client: Client| client.create_topic("t", Default::default()).await)
            .unwrap();
        scenario.wait_until(|scenario| scenario.leader(GROUP).is_some_and(|leader| leader != first));
        scenario.set_disk_latency(first, Duration::ZERO);

        let violation = scenario.check_progress(scenario.leader(GROUP).unwrap(), Sickness::SlowDisk);
        assert!(violation.is_none(), "{violation:?}");
    });
}

#[test]
fn each_missing_remedy_is_detected() {
    let _core = one_core();
    let cases = [
        ("an exited node keeps its clients", Sickness::Killed, "moves"),
        ("a failed node gets new messages", Sickness::Silent, "new messages"),
        ("a sick leader keeps leading", Sickness::Loses(PeerLoss::LargeFrames), "confirms resume"),
        ("a stalled replica keeps its clients", Sickness::Loses(PeerLoss::LargeFrames), "moves"),
    ];

    for (bug, sickness, promise) in cases {
        Scenario::run(1, production_timeouts, move |scenario| {
            scenario.enable_bug(bug);
            let violation = scenario.check_progress(scenario.leader(GROUP).unwrap(), sickness);
            assert!(
                violation.as_ref().is_some_and(|violation| violation.to_string().contains(promise)),
                "{bug}: {violation:?}"
            );
        });
    }
}

/// Starts an application that declares a queue, and is its exclusive consumer for `duration`.
fn consume(
    scenario: &mut Scenario,
    node: u64,
    queue: QueueDeclare<'static>,
    duration: Duration,
) -> ClientTask<Result<(), ClientError>> {
    scenario.spawn_amqp(node, async move |client| {
        client.call(1, queue).await?;
        client.call(1, BasicConsume { queue: queue.queue, exclusive: true, ..Default::default() }).await?;
        sleep(duration).await;
        Ok(())
    })
}

#[test]
fn client_that_leaves_a_silent_leader_is_not_harmed_by_its_former_connection() {
    let _core = one_core();

    for auto_delete in [false, true] {
        Scenario::run(1, production_timeouts, move |scenario| {
            let queue = QueueDeclare { queue: b"jobs", durable: true, auto_delete, ..Default::default() };
            let leader = scenario.leader(GROUP).unwrap();
            consume(scenario, leader, queue, Duration::from_secs(60));
            scenario.advance(Duration::from_secs(1));

            scenario.set_isolated(leader, true);
            let again = consume(scenario, leader % 3 + 1, queue, Duration::ZERO);
            scenario.finish(&again).unwrap();
        });
    }
}

/// Starts an application that binds a queue to an auto-delete exchange, and consumes for `duration`.
fn subscribe(
    scenario: &mut Scenario,
    node: u64,
    queue: QueueDeclare<'static>,
    duration: Duration,
) -> ClientTask<Result<(), ClientError>> {
    scenario.spawn_amqp(node, async move |client| {
        let exchange = b"events";
        client
            .call(1, ExchangeDeclare { exchange, kind: b"fanout", auto_delete: true, ..Default::default() })
            .await?;
        client.call(1, queue).await?;
        client.call(1, QueueBind { queue: queue.queue, exchange, ..Default::default() }).await?;
        client.call(1, BasicConsume { queue: queue.queue, ..Default::default() }).await?;

        sleep(duration).await;
        Ok(())
    })
}

#[test]
fn exchange_that_is_declared_again_is_not_deleted_with_a_former_queue() {
    let _core = one_core();
    let failures: [fn(&mut Scenario, u64); 2] =
        [Scenario::kill, |scenario, node| scenario.set_isolated(node, true)];

    for (fail, exclusive) in failures.into_iter().flat_map(|fail| [(fail, false), (fail, true)]) {
        Scenario::run(1, production_timeouts, move |scenario| {
            let queue =
                QueueDeclare { queue: b"mine", exclusive, auto_delete: !exclusive, ..Default::default() };
            let leader = scenario.leader(GROUP).unwrap();
            let follower = leader % 3 + 1;
            subscribe(scenario, follower, queue, Duration::from_secs(60));
            scenario.advance(Duration::from_secs(2));

            fail(scenario, follower);
            let again = subscribe(scenario, leader, queue, Duration::ZERO);
            scenario.finish(&again).unwrap();
        });
    }
}

#[test]
fn exchange_with_a_healthy_subscriber_is_declared_without_a_wait() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let queue = |name| QueueDeclare { queue: name, exclusive: true, ..Default::default() };
        let leader = scenario.leader(GROUP).unwrap();
        let silent = leader % 3 + 1;
        subscribe(scenario, silent, queue(b"first"), Duration::from_secs(60));
        scenario.advance(Duration::from_secs(1));
        subscribe(scenario, silent % 3 + 1, queue(b"second"), Duration::from_secs(60));
        scenario.advance(Duration::from_secs(1));

        scenario.set_isolated(silent, true);
        let third = subscribe(scenario, leader, queue(b"third"), Duration::ZERO);
        scenario.advance(Duration::from_secs(1));
        assert!(third.is_done());
        scenario.finish(&third).unwrap();
    });
}

#[test]
fn relayed_connection_ends_although_its_close_was_lost() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let queue = QueueDeclare { queue: b"jobs", durable: true, ..Default::default() };
        let relay = scenario.join();
        scenario.wait_until(|scenario| scenario.is_ready(relay));
        let first = consume(scenario, relay, queue, Duration::from_secs(2));

        scenario.advance(Duration::from_millis(1_900));
        scenario.set_isolated(relay, true);
        scenario.finish(&first).unwrap();
        scenario.advance(Duration::from_millis(100));
        scenario.set_isolated(relay, false);

        scenario.advance(Duration::from_secs(25));
        let second = consume(scenario, 1, queue, Duration::ZERO);
        scenario.finish(&second).unwrap();
    });
}

#[test]
fn request_for_the_exclusive_queue_of_a_closed_connection_waits_for_its_deletion() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let queue = QueueDeclare { queue: b"replies", exclusive: true, ..Default::default() };
        let first = consume(scenario, 1, queue, Duration::from_secs(2));
        scenario.advance(Duration::from_secs(1));
        (1..=3).for_each(|node| scenario.set_disk_latency(node, Duration::from_millis(800)));
        scenario.finish(&first).unwrap();

        let second = consume(scenario, 2, queue, Duration::ZERO);
        scenario.finish(&second).unwrap();
    });
}

#[test]
fn node_that_is_killed_after_a_silence_is_replaced_at_once() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let queue = QueueDeclare { queue: b"replies", exclusive: true, ..Default::default() };
        let leader = scenario.leader(GROUP).unwrap();
        let frozen = leader % 3 + 1;
        let others = [leader, frozen % 3 + 1];
        consume(scenario, frozen, queue, Duration::from_secs(60));
        scenario.advance(Duration::from_secs(2));

        others.into_iter().for_each(|other| scenario.hold(frozen, other));
        scenario.advance(Duration::from_secs(5));
        scenario.kill(frozen);
        others.into_iter().for_each(|other| scenario.release(frozen, other));

        let successor = consume(scenario, leader, queue, Duration::ZERO);
        scenario.advance(Duration::from_secs(1));
        assert!(successor.is_done());
        scenario.finish(&successor).unwrap();
    });
}

#[test]
fn exit_is_noticed_although_a_new_process_has_opened_the_port() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        let queue = QueueDeclare { queue: b"replies", exclusive: true, ..Default::default() };
        let leader = scenario.leader(GROUP).unwrap();
        let restarted = leader % 3 + 1;
        consume(scenario, restarted, queue, Duration::from_secs(60));
        scenario.advance(Duration::from_secs(2));

        scenario.kill(restarted);
        let successor = consume(scenario, leader, queue, Duration::ZERO);
        scenario.advance(Duration::from_millis(100));
        scenario.set_disk_latency(restarted, Duration::from_secs(1));
        scenario.start(restarted);

        scenario.advance(Duration::from_millis(900));
        assert!(successor.is_done());
        scenario.finish(&successor).unwrap();
    });
}

#[test]
fn stuttering_leader_hands_over_and_does_not_get_its_vhost_back_at_once() {
    let _core = one_core();

    Scenario::run(1, production_timeouts, |scenario| {
        scenario.run_client(async |client: Client| client.create_vhost("second").await).unwrap();
        scenario.advance(Duration::from_secs(10));
        let sick = scenario.leader(GROUP).unwrap();

        scenario.stutter(sick, Duration::from_secs(8));
        for _ in 0..3 {
            scenario.advance(Duration::from_secs(7));
            assert_ne!(scenario.leader(GROUP).unwrap(), sick);
        }
        assert!(
            problems(scenario, sick)
                .iter()
                .any(|problem| problem.starts_with(&format!("CPU_SHORTAGE node {sick}")))
        );

        scenario.wait_until(|scenario| scenario.leader(GROUP) == Some(sick));
    });
}
