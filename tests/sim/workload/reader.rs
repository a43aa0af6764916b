//! A reader client: reads topics by offset, through each node in turn. Some reads are linearizable.

use super::{Shared, now};
use crate::oracle::Violation;
use crate::plan::NODES;
use quorate_client::{Client, ReadFrom, ReadOptions};
use std::rc::Rc;

const MESSAGES: u64 = 50;

pub(super) async fn run(shared: Rc<Shared>, number: u64) {
    let mut rng = shared.rng("reader");
    let mut node = number;
    loop {
        let pause = rng.ms(100, 800);
        shared.pause(pause).await;
        node = node % NODES + 1;
        let topics = shared.topics.borrow().clone();
        let Some((topic, name)) = topics.get(rng.index(topics.len())) else { continue };
        let Some(client) = shared.client(&mut rng, Some(node)) else { continue };
        if rng.percent(30) {
            check_linearizable_read(&shared, &client, *topic, name).await;
            continue;
        }
        let highest = shared.oracle.borrow().history.newest_confirmed(*topic).unwrap_or(0);
        let from = ReadFrom::Offset(rng.below(highest + 1));
        let options =
            ReadOptions { from, limit: Some(rng.between(1, MESSAGES)), linearizable: false, key: None };
        read(&shared, &client, *topic, name, options).await;
    }
}

/// Returns the highest offset read, and whether the read completed without an error.
async fn read(
    shared: &Shared,
    client: &Client,
    topic: u64,
    name: &str,
    options: ReadOptions,
) -> (Option<u64>, bool) {
    let mut reader = client.read(name, options);
    let mut highest = None;
    while let Some(message) = reader.next().await {
        let Ok(stored) = message else { return (highest, false) };
        shared.oracle.borrow_mut().record_read(topic, stored.offset, &stored.message.payload);
        highest = Some(stored.offset);
    }
    (highest, true)
}

/// Checks that a linearizable read sees every message that was confirmed before the read started.
async fn check_linearizable_read(shared: &Shared, client: &Client, topic: u64, name: &str) {
    let started = now();
    let confirmed = shared.oracle.borrow().history.newest_confirmed(topic);
    let options = ReadOptions { from: ReadFrom::Newest(5), limit: None, linearizable: true, key: None };
    let (seen, complete) = read(shared, client, topic, name, options).await;
    if complete && seen < confirmed {
        let detail = format!(
            "a linearizable read of {name} started at {started:?} and ended at offset {seen:?}, but {confirmed:?} was already confirmed"
        );
        shared.oracle.borrow_mut().report(Violation::new("stale_read", detail));
    }
}
