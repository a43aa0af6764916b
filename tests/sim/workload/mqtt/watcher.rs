//! A watcher: receives the messages and the wills of all devices, and leaves in the middle of exchanges.

use super::connection::{self, Connection, Interruption};
use crate::oracle::mqtt::JOBS_FILTER;
use crate::rng::Rng;
use crate::trace;
use crate::workload::{Phase, Shared};
use quorate_mqtt::client::{ConnectOptions, Event};
use quorate_mqtt::codec::{Qos, Version};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Session {
    exists: bool,
    /// The identifiers of the messages with QoS 2 that the server has not released.
    received: BTreeSet<u16>,
}

struct Watcher<'a> {
    shared: &'a Shared,
    session: &'a RefCell<Session>,
    number: u64,
}

pub(super) async fn run(shared: Rc<Shared>, number: u64, version: Version, mut rng: Rng) {
    let Some(session) = usize::try_from(number).ok().and_then(|at| shared.mqtt_sessions.watchers.get(at))
    else {
        return;
    };
    let watcher = Watcher { shared: &shared, session, number };
    let client_id = format!("watcher{number}");

    loop {
        let is_narrow = version == Version::V5 && shared.phase.get() == Phase::Faults && rng.percent(30);
        let options = ConnectOptions {
            receive_max: is_narrow.then_some(2),
            ..connection::persistent(&client_id, version)
        };

        let result = watcher.serve(options, &mut rng).await;
        connection::finish(&shared, &client_id, result, &mut rng).await;
    }
}

impl Watcher<'_> {
    async fn serve(&self, options: ConnectOptions<'_>, rng: &mut Rng) -> Result<(), Interruption> {
        let has_session = self.session.borrow().exists;
        let is_narrow = options.receive_max.is_some();
        let mut connection = Connection::open(options, has_session, rng).await?;
        self.session.borrow_mut().exists = true;

        if !self.shared.oracle.borrow().mqtt.subscribed_watchers.contains(&self.number) {
            connection.subscribe("plant/#", Qos::ExactlyOnce).await?;
            connection.subscribe(JOBS_FILTER, Qos::AtLeastOnce).await?;
            self.shared.oracle.borrow_mut().mqtt.subscribed_watchers.insert(self.number);
        }

        loop {
            let end = Instant::now() + rng.ms(20, 2_000);
            while let Some(event) = connection.next_event(end).await? {
                self.handle(event, &mut connection)?;

                // The answer to this packet is still in the buffer, and is lost.
                if self.shared.phase.get() == Phase::Faults && rng.percent(2) {
                    return Ok(());
                }
            }

            if is_narrow || self.shared.phase.get() == Phase::Faults {
                return Ok(());
            }
        }
    }

    fn handle(&self, event: Event, connection: &mut Connection) -> Result<(), Interruption> {
        let received = &mut self.session.borrow_mut().received;
        trace::detail(format_args!("MQTT watcher{} receives {event:?}", self.number));

        match event {
            Event::Message(message) => {
                if message.qos != Qos::ExactlyOnce || received.insert(message.packet_id) {
                    let mut oracle = self.shared.oracle.borrow_mut();
                    let result = oracle.mqtt.check_delivery(self.number, &message);
                    oracle.check(result);
                }
                connection.client.ack(&message);
            }
            Event::Released { packet_id } => {
                received.remove(&packet_id);
                connection.client.complete(packet_id);
            }
            other => return Err(Interruption::unexpected(&other)),
        }
        Ok(())
    }
}
