//! Checks that each lost connection has one will, and that the will precedes the messages of the client's next connection.

use super::{connect, finish_in_time};
use crate::connector::Connector;
use crate::error::ProveError;
use crate::trial::Trial;
use crate::verdict::Violations;
use quorate_client::{Client, ReadFrom, ReadOptions};
use quorate_mqtt::codec::{Publish, Qos, Will};
use quorate_types::SplitMix64;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The routing key and the topic name of the devices' messages.
pub(crate) const DEVICE_ROUTING_KEY: &str = "status";

/// The longest time after which a device drops its connection, in milliseconds.
const LIFETIME_MS_MAX: u64 = 1_500;

/// One attempt of a device to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    device: usize,
    number: u64,
}

/// The payload of a device's message.
#[derive(Clone, Copy, Debug)]
enum Status {
    Online(Attempt),
    /// The will.
    Offline(Attempt),
}

impl Status {
    fn encode(self) -> Vec<u8> {
        format!("{self:?}").into_bytes()
    }
}

/// The attempts of all devices.
#[derive(Clone, Debug, Default)]
pub(crate) struct Devices {
    begun: Vec<Attempt>,
    /// The attempts that were answered with `CONNACK`. Any other attempt may have a will or none.
    accepted: BTreeSet<Attempt>,
}

/// Connects and drops the connection again, until `stop` is set.
pub(crate) async fn run_device(trial: Arc<Trial>, device: usize, stop: watch::Receiver<bool>) {
    let client_id = format!("device-{device}");
    let mut connector = Connector { addresses: &trial.addresses, next: device };
    let mut rng = SplitMix64::new(trial.history.trial_id ^ device as u64);

    let work = async {
        for number in (0..).take_while(|_| !*stop.borrow()) {
            let attempt = Attempt { device, number };
            trial.history.devices.lock().begun.push(attempt);

            let payload = Status::Offline(attempt).encode().into();
            let will = Will {
                topic: DEVICE_ROUTING_KEY.to_owned(),
                payload,
                qos: Qos::AtLeastOnce,
                ..Will::default()
            };

            let Ok(mut client) = connect(&mut connector, &client_id, Some(will)).await else { continue };
            trial.history.devices.lock().accepted.insert(attempt);
            client.publish(Publish::new(
                DEVICE_ROUTING_KEY,
                Status::Online(attempt).encode(),
                Qos::AtLeastOnce,
            ));

            let lifetime = Duration::from_millis(rng.between(0, LIFETIME_MS_MAX));
            timeout(lifetime, async { while client.next_event().await.is_ok() {} }).await.ok();
        }

        // The last will is stored before this connection is accepted.
        while connect(&mut connector, &client_id, None).await.is_err() {}
    };
    finish_in_time(work, stop.clone()).await;
}

impl Devices {
    /// Reads the messages of the devices, and adds their violations. Returns the number of lost connections.
    pub(crate) async fn check(
        &self,
        client: &Client,
        topic: &str,
        violations: &mut Violations,
    ) -> Result<u64, ProveError> {
        let mut reader = client
            .read(topic, ReadOptions { from: ReadFrom::Oldest, limit: None, linearizable: true, key: None });
        let sent =
            self.begun.iter().flat_map(|attempt| [Status::Online(*attempt), Status::Offline(*attempt)]);
        let by_payload: BTreeMap<Vec<u8>, Status> = sent.map(|status| (status.encode(), status)).collect();
        let mut statuses = Vec::new();

        while let Some(stored) = reader.next().await.transpose()? {
            if stored.message.routing_key == DEVICE_ROUTING_KEY {
                match by_payload.get(&stored.message.payload[..]) {
                    Some(status) => statuses.push(*status),
                    None => violations.corrupt += 1,
                }
            }
        }

        self.count_violations(&statuses, violations);
        Ok(self.accepted.len() as u64)
    }

    fn count_violations(&self, statuses: &[Status], violations: &mut Violations) {
        let mut wills = BTreeSet::new();
        let mut newest_online: BTreeMap<usize, u64> = BTreeMap::new();

        for status in statuses {
            match *status {
                Status::Online(Attempt { device, number }) => {
                    let newest = newest_online.entry(device).or_default();
                    *newest = number.max(*newest);
                }
                Status::Offline(attempt) => {
                    // A paused node can pass an unanswered attempt on after later ones.
                    let is_late =
                        newest_online.get(&attempt.device).is_some_and(|newest| *newest > attempt.number);
                    violations.wills_late += u64::from(is_late && self.accepted.contains(&attempt));
                    violations.wills_repeated += u64::from(!wills.insert(attempt));
                }
            }
        }

        violations.wills_missing += self.accepted.difference(&wills).count() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::Status::{Offline, Online};
    use super::*;

    #[test]
    fn missing_repeated_and_late_wills_are_violations() {
        let [first, unanswered, last] = [0, 1, 2].map(|number| Attempt { device: 0, number });
        let count = |statuses: &[Status]| {
            let mut violations = Violations::default();
            Devices { begun: Vec::new(), accepted: [first, last].into() }
                .count_violations(statuses, &mut violations);
            [violations.wills_missing, violations.wills_repeated, violations.wills_late]
        };

        assert_eq!(
            count(&[Online(first), Offline(first), Online(last), Offline(last), Offline(unanswered)]),
            [0, 0, 0]
        );
        assert_eq!(count(&[Online(first), Online(last), Offline(last)]), [1, 0, 0]);
        assert_eq!(count(&[Offline(first), Offline(first), Offline(last)]), [0, 1, 0]);
        assert_eq!(count(&[Online(last), Offline(first), Offline(last)]), [0, 0, 1]);
    }
}
