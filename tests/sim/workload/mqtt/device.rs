//! A device: publishes with QoS 1 and 2, sends unacknowledged messages again, and has a will.

use super::POLL_INTERVAL;
use super::connection::{self, Connection, Interruption};
use crate::oracle::mqtt::{JOBS, PAIRS, Stamp};
use crate::rng::Rng;
use crate::workload::{Phase, Shared};
use quorate_mqtt::client::{ConnectOptions, Event};
use quorate_mqtt::codec::{Properties, Publish, Qos, Version, Will};
use std::cell::RefCell;
use std::rc::Rc;
use tokio::time::Instant;

/// Few, so that each one is used again soon.
const PACKET_IDS: u16 = 6;

#[derive(Default)]
pub(super) struct Session {
    exists: bool,
    connections: u64,
    messages: u64,
    /// Oldest first.
    incomplete: Vec<Outgoing>,
}

struct Outgoing {
    number: u64,
    message: Publish,
    /// Whether `PUBREC` has arrived.
    is_received: bool,
}

struct Device<'a> {
    shared: &'a Shared,
    session: &'a RefCell<Session>,
    /// The will of the current connection.
    will: Stamp,
}

pub(super) async fn run(shared: Rc<Shared>, device: u64, version: Version, mut rng: Rng) {
    let Some(session) = usize::try_from(device).ok().and_then(|at| shared.mqtt_sessions.devices.get(at))
    else {
        return;
    };
    let client_id = format!("device{device}");
    let mut abandoned = None;

    while shared.oracle.borrow().mqtt.subscribed_watchers.len() < PAIRS {
        shared.pause(POLL_INTERVAL).await;
    }

    while !shared.oracle.borrow().mqtt.finished_devices.contains(&device) {
        session.borrow_mut().connections += 1;
        let will = Stamp { device, connection: session.borrow().connections, number: Stamp::WILL };
        let client = Device { shared: &shared, session, will };

        let options =
            ConnectOptions { will: Some(client.will()), ..connection::persistent(&client_id, version) };
        let has_session = session.borrow().exists;
        let opened = Connection::open(options, has_session, &mut rng).await;
        drop(abandoned.take());

        let result = match opened {
            Ok(connection) => client.serve(connection, &mut rng).await.map(|left| abandoned = left),
            Err(interruption) => Err(interruption),
        };
        connection::finish(&shared, &client_id, result, &mut rng).await;
    }
}

impl Device<'_> {
    fn will(&self) -> Will {
        Will {
            topic: format!("plant/{}/will", self.will.device),
            payload: self.will.payload().into(),
            qos: Qos::ExactlyOnce,
            retain: false,
            properties: Properties::default(),
        }
    }

    /// Uses a connection for a while. May return it still open, so that the next one must take the session over.
    async fn serve(
        &self,
        mut connection: Connection,
        rng: &mut Rng,
    ) -> Result<Option<Connection>, Interruption> {
        self.session.borrow_mut().exists = true;
        self.shared.oracle.borrow_mut().mqtt.record_connection(self.will);
        self.send_again(&mut connection);
        let end = Instant::now() + rng.ms(20, 1_500);

        while self.shared.phase.get() > Phase::Faults || Instant::now() < end {
            if self.shared.phase.get() < Phase::Draining {
                (0..rng.between(1, 3)).for_each(|_| self.publish(&mut connection, rng));
            } else if self.session.borrow().incomplete.is_empty() {
                self.shared.oracle.borrow_mut().mqtt.finished_devices.insert(self.will.device);
                return self.disconnect(connection).await;
            }

            let next_round = Instant::now() + rng.ms(5, 120);
            while let Some(event) = connection.next_event(next_round).await? {
                self.handle(&event, &mut connection)?;
            }
        }

        if rng.percent(20) {
            self.disconnect(connection).await
        } else {
            Ok(rng.percent(50).then_some(connection))
        }
    }

    async fn disconnect(&self, connection: Connection) -> Result<Option<Connection>, Interruption> {
        self.shared.oracle.borrow_mut().mqtt.record_disconnect(self.will);
        connection.disconnect().await.map(|()| None)
    }

    fn send_again(&self, connection: &mut Connection) {
        for Outgoing { number, message, is_received } in &self.session.borrow().incomplete {
            if *is_received {
                connection.client.release(message.packet_id);
            } else {
                connection.client.publish(Publish { dup: true, ..self.stamped(message, *number) });
            }
        }
    }

    /// Sends a new message if a packet identifier is free.
    fn publish(&self, connection: &mut Connection, rng: &mut Rng) {
        let mut session = self.session.borrow_mut();
        let is_free = |id: &u16| session.incomplete.iter().all(|outgoing| outgoing.message.packet_id != *id);
        let Some(packet_id) = (1..=PACKET_IDS).find(is_free) else { return };

        let qos = if rng.percent(60) { Qos::ExactlyOnce } else { Qos::AtLeastOnce };
        let is_job = rng.percent(20);
        let topic = if is_job { JOBS.to_owned() } else { format!("plant/{}/data", self.will.device) };
        let message =
            Publish { packet_id, retain: !is_job && rng.percent(30), ..Publish::new(topic, "", qos) };

        session.messages += 1;
        let number = session.messages;
        self.shared.oracle.borrow_mut().mqtt.record_publish(self.will.device, number, &message);

        connection.client.publish(self.stamped(&message, number));
        session.incomplete.push(Outgoing { number, message, is_received: false });
    }

    fn stamped(&self, message: &Publish, number: u64) -> Publish {
        Publish { payload: Stamp { number, ..self.will }.payload().into(), ..message.clone() }
    }

    fn handle(&self, event: &Event, connection: &mut Connection) -> Result<(), Interruption> {
        let (packet_id, is_stored) = match *event {
            Event::Acked { packet_id, code } | Event::Received { packet_id, code } => {
                (packet_id, !code.is_error())
            }
            Event::Completed { packet_id } => (packet_id, true),
            _ => return Err(Interruption::unexpected(event)),
        };

        let mut session = self.session.borrow_mut();
        let mut incomplete = session.incomplete.iter_mut();
        let found = incomplete.find(|outgoing| outgoing.message.packet_id == packet_id);
        let outgoing = found.ok_or_else(|| Interruption::unexpected(event))?;

        if is_stored {
            self.shared.oracle.borrow_mut().mqtt.record_ack(self.will.device, outgoing.number);
        }
        if is_stored && matches!(event, Event::Received { .. }) {
            outgoing.is_received = true;
            connection.client.release(packet_id);
        } else {
            session.incomplete.retain(|outgoing| outgoing.message.packet_id != packet_id);
        }
        Ok(())
    }
}
