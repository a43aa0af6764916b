//! Scenarios in which a consumer loses its connection during a long job, or a node returns after a restart.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::one_core;
use quorate_client::{Client, Commit, Consumer, ConsumerOptions, Message, PublisherOptions, Settings, v1};
use quorate_sim::Scenario;
use quorate_types::GroupId;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

async fn consume_three_jobs(client: &Client) -> Consumer {
    client.create_topic("t", Settings::new()).await.unwrap();
    client.create_queue("s", Settings::new(), &[("t", "#")]).await.unwrap();
    let jobs = ["acked", "committed", "prefetched"].map(Message::new);
    client.publisher(PublisherOptions::default()).publish_batch("t", jobs).await.unwrap();

    client.consume("s", ConsumerOptions { keep_leases: true, ..ConsumerOptions::default() }).await.unwrap()
}

/// Takes two jobs, reports its node in `working_on`, and finishes the jobs after it has attached again.
async fn finish_jobs_after_reconnect(client: Client, working_on: Rc<Cell<Option<u64>>>) {
    let mut consumer = consume_three_jobs(&client).await;
    let acked = consumer.next().await.unwrap().unwrap();
    let committed = consumer.next().await.unwrap().unwrap();
    let mut attachment = consumer.attachment();
    working_on.set(Some(attachment.borrow().node));

    attachment.wait_for(|attachment| attachment.generation > 1).await.unwrap();

    acked.ack().await.unwrap();
    client.publisher(PublisherOptions::default()).commit(Commit::new().ack(&committed)).await.unwrap();
    let next = consumer.next().await.unwrap().unwrap();
    assert_eq!((next.offset, next.attempt), (2, 2), "only the prefetched job is redelivered");
}

#[test]
fn long_job_survives_the_death_of_its_node() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            let node = Rc::new(Cell::new(None));
            let working_on = Rc::clone(&node);
            let worker = scenario.spawn(None, |client| finish_jobs_after_reconnect(client, working_on));
            scenario.wait_until(|_| node.get().is_some());

            scenario.kill(node.get().unwrap());

            scenario.finish(&worker);
        },
    );
}

/// Closes the connections of all consumers from the side of their nodes.
async fn cut_consumer_connections(client: Client) {
    let request = v1::ListConnectionsRequest { queue: "s".to_owned(), ..Default::default() };
    for connection in client.list_connections(request).await.unwrap().connections {
        client.close_connection(&connection.id, "").await.unwrap();
    }
}

#[test]
fn long_job_survives_a_cut_connection() {
    let _core = one_core();
    Scenario::run(
        2,
        |_| {},
        |scenario| {
            let node = Rc::new(Cell::new(None));
            let working_on = Rc::clone(&node);
            let worker = scenario.spawn(None, |client| finish_jobs_after_reconnect(client, working_on));
            scenario.wait_until(|_| node.get().is_some());

            scenario.run_client(cut_consumer_connections);

            scenario.finish(&worker);
        },
    );
}

#[test]
fn restarted_node_is_not_ready_until_the_leader_reaches_it() {
    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            let leads = |node| scenario.groups(node).into_iter().any(|group| scenario.leads(node, group));
            let follower = (1..=3).find(|node| !leads(*node)).unwrap();

            // After a restart, the node can load its state from its checkpoint, without the leader.
            scenario.restart(follower);
            scenario.kill(follower);
            scenario.set_stale_address(Some(follower));
            scenario.start(follower);

            for _ in 0..20 {
                scenario.advance(Duration::from_millis(250));
                assert!(!scenario.is_ready(follower));
            }

            scenario.set_stale_address(None);
            scenario.wait_until(|scenario| scenario.is_ready(follower));
        },
    );
}

#[test]
fn idle_group_keeps_its_leader_wakes_at_once_and_fails_over() {
    const GROUP: GroupId = GroupId::new(1);
    // Much longer than the leases of openraft.
    const IDLE_TIME: Duration = Duration::from_secs(10);

    let _core = one_core();
    Scenario::run(
        1,
        |_| {},
        |scenario| {
            scenario.advance(IDLE_TIME);
            let leader = scenario.leader(GROUP).unwrap();
            let term = scenario.idle_term(leader, GROUP).unwrap();

            // A follower that restarts must find its leader again.
            scenario.restart(leader % 3 + 1);
            scenario.advance(IDLE_TIME);
            assert_eq!(scenario.idle_term(leader, GROUP), Some(term));

            let woken_at = scenario.now();
            scenario
                .run_client(async |client: Client| client.create_topic("t", Settings::new()).await.unwrap());
            assert!(scenario.now() - woken_at < Duration::from_millis(300));

            scenario.advance(IDLE_TIME);
            assert_eq!(scenario.idle_term(leader, GROUP), Some(term));
            scenario.kill(leader);
            scenario.wait_until(|scenario| scenario.leader(GROUP).is_some_and(|new| new != leader));
        },
    );
}
