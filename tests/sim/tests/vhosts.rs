//! Scenarios that delete a virtual host while another client uses it. In every interleaving, confirmed messages must
//! survive.
//!
//! A delete has two steps: it closes the empty virtual host, then removes it from the system group.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

use crate::{first_seeds, one_core};
use quorate_client::{
    CallError, Client, Message, PublisherOptions, ReadFrom, ReadOptions, Settings, StoredMessage,
};
use quorate_sim::{ClientTask, Scenario};
use quorate_types::{GroupId, Reason};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Keeps calls from timing out while traffic is held.
fn long_operation_timeout(config: &mut quorate_node::Config) {
    config.operation_timeout = Duration::from_secs(10);
}

fn reason<T>(result: &Result<T, CallError>) -> Option<Reason> {
    result.as_ref().err().map(|error| error.refusal().reason)
}

fn retain_all() -> Settings {
    Settings::new().retention_bytes(1 << 40)
}

/// Creates a topic and publishes one confirmed message to it.
async fn create_and_publish(client: &Client, topic: &str) -> Result<(), CallError> {
    client.create_topic(topic, retain_all()).await?;
    let publisher = client.publisher(PublisherOptions::default());
    let published = publisher.publish(topic, Message::new("x")).await;
    assert!(published.is_ok(), "cannot publish to a topic that was just created: {published:?}");
    Ok(())
}

async fn read(client: &Client, topic: &str) -> Vec<StoredMessage> {
    let options = ReadOptions { from: ReadFrom::Offset(0), linearizable: true, ..Default::default() };
    let mut reader = client.read(topic, options);
    let mut messages = Vec::new();
    while let Some(message) = reader.next().await {
        messages.push(message.expect("confirmed messages must be readable"));
    }
    messages
}

/// The roles of the three nodes, in a cluster where the system group and the virtual host have different leaders.
struct Roles {
    vhost: String,
    /// Leader of the system group.
    system: u64,
    /// Leader of the virtual host.
    leader: u64,
    /// The third node, through which the virtual host is deleted.
    deleter: u64,
    group: GroupId,
}

impl Roles {
    fn set_up(scenario: &mut Scenario) -> Self {
        for n in 1..20 {
            let vhost = format!("n{n}");
            let name = vhost.clone();
            let created = scenario.run_client(async move |client| client.create_vhost(&name).await).unwrap();
            let group = GroupId::new(created.group);
            scenario.wait_until(|scenario| {
                scenario.leader(group).is_some() && (1..=3).all(|node| scenario.groups(node).contains(&group))
            });
            scenario.advance(Duration::from_millis(500));
            let system = scenario.leader(GroupId::SYSTEM).unwrap();
            let leader = scenario.leader(group).unwrap();
            let deleter = (1..=3).find(|node| *node != system && *node != leader).unwrap();
            if system != leader {
                return Self { vhost, system, leader, deleter, group };
            }
            // A new group is led by its first voter, so move the system group's leadership to another node.
            scenario.kill(system);
            scenario.wait_until(|scenario| {
                scenario.leader(GroupId::SYSTEM).is_some_and(|leader| leader != system)
            });
            scenario.start(system);
            scenario.wait_until(|scenario| scenario.is_ready(system));
        }
        panic!("the system group and the virtual host always had the same leader");
    }
}

#[test]
fn new_vhost_serves_before_the_next_regular_heartbeat() {
    let _core = one_core();
    // A node sends a heartbeat every 3 s.
    let rare_heartbeats =
        |config: &mut quorate_node::Config| config.session_timeout = Duration::from_secs(30);

    Scenario::run(1, rare_heartbeats, |scenario| {
        for vhost in ["first", "second"] {
            let created = scenario.run_client(async move |client| client.create_vhost(vhost).await);
            let group = GroupId::new(created.unwrap().group);
            scenario.wait_until(|scenario| {
                scenario.leader(group).is_some() && (1..=3).all(|node| scenario.groups(node).contains(&group))
            });

            let started_at = scenario.now();
            scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));
            let waited = scenario.now() - started_at;
            assert!(waited < Duration::from_secs(1), "the nodes were ready after {waited:?}");
        }
    });
}

#[test]
fn client_waits_for_its_vhost_while_the_cluster_forms() {
    let _core = one_core();
    for seed in first_seeds(4) {
        Scenario::run_unformed(seed, long_operation_timeout, |scenario| {
            let early: Vec<_> = (1..=3)
                .map(|node| {
                    let topic = format!("t{node}");
                    scenario.spawn(Some(node), async move |client| create_and_publish(&client, &topic).await)
                })
                .collect();
            for done in early {
                assert_eq!(reason(&scenario.finish(&done)), None);
            }
        });
    }
}

#[test]
fn lagging_node_does_not_deny_a_new_permission() {
    let _core = one_core();
    let with_users = |config: &mut quorate_node::Config| {
        long_operation_timeout(config);
        config.auth.enabled = true;
    };

    Scenario::run(1, with_users, |scenario| {
        let system = scenario.leader(GroupId::SYSTEM).unwrap();
        let lagging = system % 3 + 1;

        // The creator of a virtual host gets its permissions for it.
        scenario.set_isolated(lagging, true);
        let creating = scenario.spawn(Some(system), async |client: Client| {
            client.create_vhost("n").await?;
            client.vhost("n").create_topic("t", retain_all()).await
        });
        scenario.finish(&creating).unwrap();

        let publishing = scenario.spawn(Some(lagging), async |client: Client| {
            let publisher = client.vhost("n").publisher(PublisherOptions::default());
            publisher.publish("t", Message::new("x")).await
        });
        scenario.advance(Duration::from_millis(500));
        scenario.set_isolated(lagging, false);

        scenario.finish(&publishing).unwrap();
    });
}

#[test]
fn message_confirmed_during_a_vhost_delete_is_not_lost() {
    let _core = one_core();
    Scenario::run(1, long_operation_timeout, |scenario| {
        let Roles { vhost, system, leader, deleter, .. } = Roles::set_up(scenario);
        // The deleting node can reach the virtual host's leader, but not the leader of the system group.
        scenario.hold(deleter, system);
        let name = vhost.clone();
        let deleting = scenario.spawn(Some(deleter), async move |client| client.delete_vhost(&name).await);
        scenario.advance(Duration::from_millis(200));
        let name = vhost.clone();
        let creating = scenario
            .spawn(Some(leader), async move |client| create_and_publish(&client.vhost(&name), "t").await);
        let created = scenario.finish(&creating);
        scenario.release(deleter, system);
        let deleted = scenario.finish(&deleting);
        scenario.advance(Duration::from_secs(1));
        match created {
            Ok(()) => {
                let read = scenario.run_client(async move |client| read(&client.vhost(&vhost), "t").await);
                assert_eq!(read.len(), 1);
                assert_eq!(reason(&deleted), Some(Reason::VhostNotEmpty));
            }
            refused => assert_eq!(reason(&refused), Some(Reason::VhostNotFound)),
        }
    });
}

/// Starts a delete and returns as soon as the virtual host is closed, before the deleting node learns of that.
fn start_delete(scenario: &mut Scenario, roles: &Roles) -> ClientTask<Result<(), CallError>> {
    let name = roles.vhost.clone();
    let deleting = scenario.spawn(Some(roles.deleter), async move |client| client.delete_vhost(&name).await);
    scenario.wait_until(|scenario| scenario.is_closed(roles.leader, roles.group));
    deleting
}

#[test]
fn vhost_recreated_during_its_delete_keeps_confirmed_messages() {
    let _core = one_core();
    Scenario::run(1, long_operation_timeout, |scenario| {
        let roles = Roles::set_up(scenario);
        let deleting = start_delete(scenario, &roles);
        scenario.hold(roles.deleter, roles.system);
        let name = roles.vhost.clone();
        let creating = scenario.spawn(Some(roles.leader), async move |client| {
            let inside = client.vhost(&name);
            let refused = inside.create_topic("t", retain_all()).await;
            client.create_vhost(&name).await.unwrap();
            create_and_publish(&inside, "t").await.unwrap();
            refused
        });
        let refused = scenario.finish(&creating);
        assert_eq!(reason(&refused), Some(Reason::VhostNotFound));
        scenario.release(roles.deleter, roles.system);
        let deleted = scenario.finish(&deleting);
        // The client retries after VHOST_CHANGED, and then finds the new topic.
        assert_eq!(reason(&deleted), Some(Reason::VhostNotEmpty));
        scenario.advance(Duration::from_secs(1));
        let read = scenario.run_client(async move |client| read(&client.vhost(&roles.vhost), "t").await);
        assert_eq!(read.len(), 1);
    });
}

/// Kills the deleting node after it has closed the virtual host, which then still exists.
fn interrupt_delete(scenario: &mut Scenario) -> Roles {
    let roles = Roles::set_up(scenario);
    let deleting = start_delete(scenario, &roles);
    scenario.kill(roles.deleter);
    // The client retries the same node until it times out.
    let timed_out = scenario.finish(&deleting);
    assert!(matches!(timed_out, Err(CallError::TimedOut { .. })), "{timed_out:?}");
    scenario.start(roles.deleter);
    // The virtual host must still be closed after a restart.
    scenario.restart(roles.leader);
    scenario.wait_until(|scenario| (1..=3).all(|node| scenario.is_ready(node)));
    let (name, group) = (roles.vhost.clone(), roles.group.get());
    scenario.run_client(async move |client| {
        let listed = client.vhosts().await.unwrap();
        assert!(listed.iter().any(|n| n.name == name && n.group == group), "{listed:?}");
        let refused = client.vhost(&name).create_topic("t", retain_all()).await;
        assert_eq!(reason(&refused), Some(Reason::VhostNotFound));
    });
    roles
}

#[test]
fn interrupted_delete_can_be_retried() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            let Roles { vhost, group, .. } = interrupt_delete(scenario);
            let name = vhost.clone();
            scenario.run_client(async move |client| client.delete_vhost(&name).await).unwrap();
            let refused = scenario
                .run_client(async move |client| client.vhost(&vhost).create_topic("t", retain_all()).await);
            assert_eq!(reason(&refused), Some(Reason::VhostNotFound));
            scenario.wait_until(|scenario| (1..=3).all(|node| !scenario.groups(node).contains(&group)));
        },
    );
}

#[test]
fn interrupted_delete_is_undone_by_a_create() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            let Roles { vhost, group, .. } = interrupt_delete(scenario);
            let read = scenario.run_client(async move |client| {
                let created = client.create_vhost(&vhost).await.unwrap();
                assert_eq!(created.group, group.get(), "the virtual host must keep its group");
                let inside = client.vhost(&vhost);
                create_and_publish(&inside, "t").await.unwrap();
                read(&inside, "t").await
            });
            assert_eq!(read.len(), 1);
        },
    );
}

/// One client keeps deleting a virtual host while another keeps creating it and publishing, through different nodes.
/// Returns the numbers of confirmed publishes, refusals and successful deletes.
fn race_delete_and_create(scenario: &mut Scenario) -> [u32; 3] {
    let finished = Rc::new(Cell::new(false));
    let should_stop = Rc::clone(&finished);
    let deleting = scenario.spawn(Some(1), async move |client: Client| {
        let mut deleted = 0;
        for round in 0.. {
            let result = client.delete_vhost("n").await;
            match reason(&result) {
                None => deleted += 1,
                Some(Reason::VhostNotEmpty | Reason::VhostNotFound) => {}
                Some(_) => panic!("{result:?}"),
            }
            if should_stop.get() {
                break;
            }
            // Vary the pause, because a new group needs an election before it can serve.
            tokio::time::sleep(Duration::from_millis(round * 370 % 3_000)).await;
        }
        deleted
    });
    let creating = scenario.spawn(Some(2), async move |client: Client| {
        let (mut confirmed, mut refused) = (0, 0);
        for _ in 0..60 {
            if client.create_vhost("n").await.is_err() {
                refused += 1;
                continue;
            }
            let client = client.vhost("n");
            let created = create_and_publish(&client, "t").await;
            match reason(&created) {
                None => confirmed += 1,
                Some(Reason::VhostNotFound) => {
                    refused += 1;
                    continue;
                }
                Some(_) => panic!("{created:?}"),
            }
            assert_eq!(read(&client, "t").await.len(), 1);
            client.delete_topic("t").await.unwrap();
        }
        finished.set(true);
        (confirmed, refused)
    });
    let (confirmed, refused) = scenario.finish(&creating);
    [confirmed, refused, scenario.finish(&deleting)]
}

#[test]
fn racing_deletes_and_creates_lose_no_confirmed_message() {
    let _core = one_core();
    let script = |scenario: &mut Scenario| {
        let mut counts = Vec::new();

        // Not every race has a refusal, so they are repeated until each outcome has occurred.
        for _ in 0..12 {
            counts.push(race_delete_and_create(scenario));
            if (0..3).all(|outcome| counts.iter().any(|counts| counts[outcome] > 0)) {
                return;
            }
        }
        panic!("an outcome never occurred; confirmed, refused, deleted: {counts:?}");
    };
    first_seeds(4).for_each(|seed| Scenario::run(seed, |_| {}, script));
}
