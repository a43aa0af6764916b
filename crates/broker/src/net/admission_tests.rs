//! Tests of which connection is evicted at each limit, and of the CPU shares.

use super::{Admission, ConnectionTable, Origin, PortLimits, spawn_for_client};
use crate::config::ports::Protocol;
use crate::observe::metrics::Connections;
use futures::FutureExt;
use quorate_types::Reason;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

fn port(metrics: Connections) -> Arc<ConnectionTable> {
    ConnectionTable::new(PortLimits { anonymous_max: 3, established_max: 4, bytes_max: 1_000 }, metrics)
}

fn admit(port: &Arc<ConnectionTable>, host: u8) -> Arc<Admission> {
    let remote = SocketAddr::from(([10, 0, 0, host], 50_000));
    port.admit(remote.ip(), Origin { remote, protocol: Protocol::GRPC, tls: false })
}

fn log_in(port: &Arc<ConnectionTable>, user: &str) -> Arc<Admission> {
    let admission = admit(port, 1);
    admission.establish(Some(user)).unwrap();
    admission
}

fn is_evicted(admission: &Arc<Admission>) -> bool {
    admission.evicted().now_or_never().is_some()
}

#[tokio::test]
async fn flood_of_anonymous_connections_evicts_only_its_own() {
    let metrics = Connections::default();
    let port = port(metrics.clone());
    let (established, logging_in) = (log_in(&port, "ann"), admit(&port, 2));
    let flood: Vec<_> = (0..5).map(|_| admit(&port, 1)).collect();
    assert_eq!(flood.iter().map(is_evicted).collect::<Vec<_>>(), [true, true, true, false, false]);
    assert!(!is_evicted(&established) && !is_evicted(&logging_in));
    assert!(flood[0].establish(None).is_err());
    drop((established, logging_in, flood));
    assert_eq!((metrics.open.get(), metrics.accepted.get(), metrics.evicted.get()), (0, 7, 3));
}

#[tokio::test]
async fn one_user_cannot_keep_all_connections() {
    let port = port(Connections::default());
    let greedy: Vec<_> = (0..4).map(|_| log_in(&port, "eve")).collect();
    let refusal = |user| admit(&port, 1).establish(Some(user)).unwrap_err().reason;
    assert_eq!(refusal("eve"), Reason::Unavailable);
    let others = [log_in(&port, "ann"), log_in(&port, "ann")];
    assert_eq!(greedy.iter().map(is_evicted).collect::<Vec<_>>(), [false, false, true, true]);
    assert_eq!(refusal("ann"), Reason::Unavailable, "both users have their share");
    drop(others);
    log_in(&port, "eve");
}

#[tokio::test]
async fn memory_limit_evicts_a_connection_of_the_user_that_holds_the_most() {
    let port = port(Connections::default());
    let all = [log_in(&port, "eve"), log_in(&port, "eve"), log_in(&port, "ann")];
    let _held = [all[0].charge(300), all[1].charge(250)];
    drop(all[2].charge(450));
    let mut unread = all[2].charge_unread(450);
    assert!(!all.iter().any(is_evicted), "1,000 bytes are within the limit");
    unread.set(451);
    assert_eq!(all.iter().map(is_evicted).collect::<Vec<_>>(), [true, false, false]);
    unread.set(500);
    assert!(!is_evicted(&all[1]) && !is_evicted(&all[2]), "the evicted connection no longer counts");
    assert_eq!((all[2].unread_bytes(), all[1].unread_bytes()), (500, 0));
}

#[tokio::test]
async fn busy_user_does_not_delay_the_tasks_of_another_user() {
    let port = port(Connections::default());
    let (finished, mut order) = tokio::sync::mpsc::unbounded_channel();
    let spawn = |admission: &Arc<Admission>, user: &'static str| {
        let finished = finished.clone();
        spawn_for_client(Arc::clone(admission), async move {
            let started = Instant::now();
            while started.elapsed() < Duration::from_millis(1) {}
            finished.send(user).unwrap();
        });
    };
    let busy = [log_in(&port, "eve"), log_in(&port, "eve"), log_in(&port, "eve")];
    busy.iter().cycle().take(100).for_each(|admission| spawn(admission, "eve"));
    spawn(&log_in(&port, "bob"), "bob");

    let mut users = Vec::new();
    while users.len() < 101 {
        users.push(order.recv().await.unwrap());
    }
    let before_bob = users.iter().position(|user| *user == "bob").unwrap();
    assert!(before_bob < 10, "{before_bob} tasks of the busy user ran first");
}

#[tokio::test]
async fn connections_that_were_handed_over_do_not_count_against_the_limits() {
    let port = port(Connections::default());
    let hand_over = |_| {
        let admission = admit(&port, 1);
        admission.hand_over();
        admission
    };
    let handed_over: Vec<_> = (0..10).map(hand_over).collect();
    let _nodes: Vec<_> = (0..4).map(|_| log_in(&port, "nodes")).collect();
    assert!(handed_over.iter().all(|admission| admission.is_established() && !is_evicted(admission)));
}

#[tokio::test]
async fn only_established_connections_are_listed_oldest_first() {
    let port = port(Connections::default());
    let (_eve, _anonymous, _ann) = (log_in(&port, "eve"), admit(&port, 2), log_in(&port, "ann"));
    drop(log_in(&port, "bob"));
    let users = |after, limit| -> Vec<String> {
        port.established(after, limit).iter().map(|details| details.user().unwrap().to_owned()).collect()
    };
    assert_eq!(users(0, 10), ["eve", "ann"]);
    assert_eq!(users(0, 1), ["eve"]);
    assert_eq!(users(1, 10), ["ann"]);
}

#[tokio::test]
async fn closing_a_connection_is_not_an_eviction() {
    let metrics = Connections::default();
    let port = port(metrics.clone());
    let all = [log_in(&port, "ann"), log_in(&port, "ann"), admit(&port, 2)];
    assert!(port.close(all[0].details().number, String::new()));
    assert!(!port.close(all[0].details().number, String::new()), "the connection is already closed");
    assert!(!port.close(all[2].details().number, String::new()), "the connection is anonymous");
    assert_eq!(all.iter().map(is_evicted).collect::<Vec<_>>(), [true, false, false]);
    drop(all);
    assert_eq!((metrics.open.get(), metrics.evicted.get()), (0, 0));
}
