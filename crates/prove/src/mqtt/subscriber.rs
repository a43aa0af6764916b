//! The MQTT subscribers. Each subscribes only once, so a session that the cluster has lost shows as lost messages.

use super::connect;
use crate::connector::{Connector, Interrupted, in_time};
use crate::consumers::wait_for_stop;
use crate::error::ProveError;
use crate::trial::Trial;
use quorate_mqtt::client::Event;
use quorate_mqtt::codec::Qos;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::watch;

/// The QoS of each session.
const QOS: [Qos; 2] = [Qos::ExactlyOnce, Qos::AtLeastOnce];

/// Creates the sessions, before the first message is published.
pub(crate) async fn subscribe(trial: &Trial) -> Result<(), ProveError> {
    let mut connector = Connector { addresses: &trial.addresses, next: 0 };

    for (client_id, qos) in trial.queues.iter().zip(QOS) {
        let subscribed = async {
            in_time(connect(&mut connector, client_id, None).await?.subscribe("prove/+", qos)).await
        };

        if subscribed.await.ok() != Some(qos) {
            return Err(ProveError::NotSubscribed { client_id: client_id.clone() });
        }
    }
    Ok(())
}

/// Receives the messages of the session with the index `queue` until `stop` is set.
pub(crate) async fn consume(trial: Arc<Trial>, queue: usize, mut stop: watch::Receiver<bool>) {
    let mut connector = Connector { addresses: &trial.addresses, next: queue };
    let mut unreleased = BTreeSet::new();

    loop {
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stop) => return,
            _ = receive(&trial, queue, &mut connector, &mut unreleased) => {}
        }
    }
}

/// Receives on one connection. `unreleased` has the packet identifiers by which the client recognises a repeated message with
/// QoS 2 (MQTT 5 §4.3.3).
async fn receive(
    trial: &Trial,
    queue: usize,
    connector: &mut Connector<'_>,
    unreleased: &mut BTreeSet<u16>,
) -> Result<Infallible, Interrupted> {
    let mut client = connect(connector, &trial.queues[queue], None).await?;

    loop {
        match in_time(client.next_event()).await? {
            Event::Message(message) => {
                let is_exactly_once = message.qos == Qos::ExactlyOnce;

                if (!is_exactly_once || unreleased.insert(message.packet_id))
                    && let Some(id) = trial.history.identify(&message.payload)
                {
                    trial.history.checker.lock().record_mqtt_delivery(queue, id, is_exactly_once);
                }
                client.ack(&message);
            }
            Event::Released { packet_id } => {
                unreleased.remove(&packet_id);
                client.complete(packet_id);
            }
            _ => {}
        }
    }
}
