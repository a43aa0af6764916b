//! Scenarios with a standby. The random seeds check its promotion under faults.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::members::{consume, is_member, prepare, publish_steadily, remove_lost_node};
use crate::one_core;
use quorate_client::{Client, Message};
use quorate_node::{Config, ConsensusOptions};
use quorate_sim::Scenario;
use std::time::Duration;

const STANDBY: u64 = 4;

fn lag_ms(scenario: &mut Scenario) -> Option<u64> {
    let status = scenario.run_client(async |client: Client| client.status().await).unwrap();
    status.nodes.iter().find(|node| node.id == STANDBY)?.standby_lag_ms
}

/// Runs `script` once a standby has all groups of a cluster with 100 messages.
fn with_standby(script: fn(&mut Scenario)) {
    let _core = one_core();

    Scenario::run(
        1,
        |_| {},
        move |scenario| {
            scenario.run_client(prepare).unwrap();
            scenario.run_client(|client| publish_steadily(client, 100)).unwrap();
            assert_eq!(scenario.join_as_standby(), STANDBY);
            // The leaders spread in this time. A new leader does not know the lag until the standby has answered it.
            scenario.advance(Duration::from_secs(8));
            assert!((0..50).any(|_| {
                scenario.advance(Duration::from_millis(200));
                lag_ms(scenario) == Some(0)
            }));

            script(scenario);
        },
    );
}

#[test]
fn standby_has_every_group_but_no_vote_and_no_clients() {
    with_standby(|scenario| {
        assert_eq!(scenario.groups(STANDBY), scenario.groups(1));
        for group in scenario.groups(1) {
            assert_eq!(scenario.members(1, group), (vec![1, 2, 3], vec![STANDBY]));
        }

        let create = scenario
            .spawn(Some(STANDBY), async |client: Client| client.create_topic("u", Default::default()).await);
        assert!(scenario.finish(&create).is_err_and(|error| error.to_string().contains("standby")));
    });
}

#[test]
fn cut_off_standby_lags_and_blocks_no_confirm_drain_or_replacement() {
    with_standby(|scenario| {
        scenario.set_isolated(STANDBY, true);
        let first_publish_at = scenario.now();
        scenario.run_client(|client| publish_steadily(client, 100)).unwrap();
        scenario.advance(Duration::from_secs(2));

        let lag = Duration::from_millis(lag_ms(scenario).unwrap());
        assert!(lag >= Duration::from_secs(2) && lag <= scenario.now() - first_publish_at, "{lag:?}");

        let time = Duration::from_secs(5);
        scenario.run_client(async move |client: Client| client.drain(2, time, time).await).unwrap();
        scenario.retire(2);
        scenario.kill(2);
        let new = scenario.join();
        scenario.wait_until(|scenario| scenario.is_ready(new));
        remove_lost_node(scenario, 2);
        scenario.wait_until(|scenario| !is_member(scenario, 1, 2));
    });
}

#[test]
fn removed_standby_stops() {
    with_standby(|scenario| {
        scenario.retire(STANDBY);
        scenario.run_client(async |client: Client| client.remove_node(STANDBY).await).unwrap();

        scenario.wait_until(|scenario| {
            let has_learner =
                scenario.groups(1).into_iter().any(|group| !scenario.members(1, group).1.is_empty());
            scenario.has_exited(STANDBY) && !has_learner
        });
    });
}

fn is_left_behind(scenario: &Scenario, node: u64) -> bool {
    scenario.unready_reason(node).is_some_and(|reason| reason.contains("recovered without it"))
}

#[test]
fn promoted_standby_has_the_messages_and_halts_the_nodes_that_return() {
    with_standby(|scenario| {
        scenario.keep_only(STANDBY);
        let consuming = scenario.spawn(Some(STANDBY), |client| consume(client, 100));
        assert_eq!(scenario.finish(&consuming), (0..100).collect::<Vec<_>>());

        // Each node halts even without a majority of its own cluster.
        for node in 1..=3 {
            scenario.start(node);
            scenario.wait_until(|scenario| is_left_behind(scenario, node));
        }
        assert!(scenario.is_ready(STANDBY));

        (1..=STANDBY).for_each(|node| scenario.kill(node));
        (1..=3).for_each(|node| scenario.start(node));
        scenario.advance(Duration::from_secs(5));
        assert!((1..=3).all(|node| is_left_behind(scenario, node)), "a replaced node serves again");
    });
}

#[test]
fn standby_catches_up_over_a_narrow_link_by_entries_or_by_a_snapshot() {
    const BYTES: usize = 1_500_000;
    let _core = one_core();

    for log_bytes in [1 << 30, 1] {
        let configure = move |config: &mut Config| {
            config.session_timeout = Config::default().session_timeout;
            config.consensus = ConsensusOptions {
                snapshot_bytes: log_bytes,
                tail_bytes: log_bytes,
                ..ConsensusOptions::default()
            };
        };

        Scenario::run(1, configure, |scenario| {
            scenario.run_client(prepare).unwrap();
            scenario
                .run_client(async |client: Client| {
                    client.publisher(Default::default()).publish("t", Message::new(vec![7; BYTES])).await
                })
                .unwrap();
            scenario.advance(Duration::from_secs(10));

            assert_eq!(scenario.join_as_standby(), STANDBY);
            scenario.narrow_link(STANDBY, 50_000);
            scenario.advance(Duration::from_secs(42));

            assert_eq!(lag_ms(scenario), Some(0));
            let percent = 100 * scenario.bytes_on_narrow_link() / BYTES as u64;
            assert!((100..130).contains(&percent), "{percent}");
        });
    }
}
