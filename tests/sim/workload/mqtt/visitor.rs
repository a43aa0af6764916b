//! The visitor: reads the retained messages in a session that ends with its connection.

use super::POLL_INTERVAL;
use super::connection::{self, Connection, Interruption};
use crate::rng::Rng;
use crate::workload::Shared;
use quorate_mqtt::client::{ConnectOptions, Event};
use quorate_mqtt::codec::Qos;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

const CLIENT_ID: &str = "visitor";

/// How long a visit waits for the retained messages.
const VISIT_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: Rc<Shared>, mut rng: Rng) {
    loop {
        shared.pause(POLL_INTERVAL + rng.ms(0, 500)).await;

        if !shared.oracle.borrow().mqtt.has_visited_all() {
            let result = visit(&shared, &mut rng).await;
            connection::finish(&shared, CLIENT_ID, result, &mut rng).await;
        }
    }
}

async fn visit(shared: &Shared, rng: &mut Rng) -> Result<(), Interruption> {
    let options = ConnectOptions { client_id: CLIENT_ID, ..ConnectOptions::default() };
    let mut connection = Connection::open(options, false, rng).await?;

    let mut expected = shared.oracle.borrow().mqtt.stored_retained();
    connection.subscribe("plant/+/data", Qos::AtMostOnce).await?;
    let end = Instant::now() + VISIT_MAX;

    while !expected.is_empty()
        && let Some(event) = connection.next_event(end).await?
    {
        match event {
            Event::Message(message) if message.retain => {
                let mut oracle = shared.oracle.borrow_mut();
                let result = oracle.mqtt.check_retained(&message, &mut expected);
                oracle.check(result);
            }
            Event::Message(_) => {}
            other => return Err(Interruption::unexpected(&other)),
        }
    }
    connection.disconnect().await
}
