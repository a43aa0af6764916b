//! Invariant: MQTT keeps its promises about messages, wills and retained messages.
//!
//! A watcher's session receives messages in the order in which they were stored. So its first delivery of each message shows
//! that order, and shows which retained message is the last one.

use super::Violation;
use crate::workload::mixture;
use quorate_machine::VhostState;
use quorate_mqtt::codec::{Publish, Qos};
use quorate_types::simulation::reached;
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "mqtt";

/// The number of devices, and of watchers.
pub(crate) const PAIRS: usize = 2;

/// The shared subscription of the watchers, and the topic name that only it matches.
pub(crate) const JOBS_FILTER: &str = "$share/watchers/jobs";
pub(crate) const JOBS: &str = "jobs";

/// The payload of a message or a will. The stamps of one device must be stored in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(crate) device: u64,
    /// Counts the device's attempts to connect. A message that is sent again has the new connection.
    pub(crate) connection: u64,
    /// Counts the device's messages, or is [`Self::WILL`].
    pub(crate) number: u64,
}

/// The observations of the MQTT clients. They survive crashes of the client hosts.
#[derive(Default)]
pub(crate) struct MqttChecker {
    /// Whether the run has MQTT clients.
    pub(crate) is_required: bool,
    pub(crate) subscribed_watchers: BTreeSet<u64>,
    pub(crate) finished_devices: BTreeSet<u64>,
    /// By device and number.
    sent: BTreeMap<(u64, u64), Sent>,
    /// The will of each accepted connection, and whether it must be published.
    wills: BTreeMap<Stamp, bool>,
    watchers: BTreeMap<u64, Watcher>,
    /// For each device, the last retained message that a watcher has received.
    stored: BTreeMap<u64, Stamp>,
    /// For each device, the last retained message that the visitor has read.
    visited: BTreeMap<u64, Stamp>,
}

struct Sent {
    is_job: bool,
    is_retained: bool,
    is_acked: bool,
}

#[derive(Default)]
struct Watcher {
    stamps: BTreeSet<Stamp>,
    /// By device and number.
    messages: BTreeSet<(u64, u64)>,
    /// The last ordered stamp of each device.
    last: BTreeMap<u64, Stamp>,
}

impl Stamp {
    pub(crate) const WILL: u64 = u64::MAX;

    pub(crate) fn payload(self) -> String {
        format!("{} {} {}", self.device, self.connection, self.number)
    }

    fn of(message: &Publish) -> Result<Self, Violation> {
        let text = String::from_utf8_lossy(&message.payload);

        match Vec::from_iter(text.split(' ').map(str::parse::<u64>)).as_slice() {
            &[Ok(device), Ok(connection), Ok(number)] => Ok(Self { device, connection, number }),
            _ => Err(Violation::new(NAME, format!("no device has published {message:?}"))),
        }
    }
}

impl MqttChecker {
    /// Records that a device has received `CONNACK`.
    pub(crate) fn record_connection(&mut self, will: Stamp) {
        self.wills.insert(will, true);
    }

    /// Records that a device is about to send `DISCONNECT`, which may be lost.
    pub(crate) fn record_disconnect(&mut self, will: Stamp) {
        self.wills.insert(will, false);
    }

    pub(crate) fn record_publish(&mut self, device: u64, number: u64, message: &Publish) {
        let sent = Sent { is_job: message.topic == JOBS, is_retained: message.retain, is_acked: false };
        self.sent.insert((device, number), sent);
    }

    pub(crate) fn record_ack(&mut self, device: u64, number: u64) {
        self.sent.entry((device, number)).and_modify(|sent| sent.is_acked = true);
    }

    /// Checks a message that a watcher passes to its application.
    pub(crate) fn check_delivery(&mut self, watcher: u64, message: &Publish) -> Result<(), Violation> {
        let stamp = Stamp::of(message)?;
        let fail = |text: &str| Err(Violation::new(NAME, format!("watcher {watcher} got {stamp:?} {text}")));
        let seen = self.watchers.entry(watcher).or_default();

        let is_new_copy = seen.stamps.insert(stamp);
        let is_new = seen.messages.insert((stamp.device, stamp.number));
        let is_repeated = if stamp.number == Stamp::WILL { !is_new_copy } else { !is_new };
        if is_repeated && message.qos == Qos::ExactlyOnce {
            return fail("twice, although it has QoS 2");
        }
        if message.topic == JOBS {
            return Ok(());
        }
        if !is_new_copy {
            reached("MQTT message delivered again");
            return if message.dup { Ok(()) } else { fail("again, without the flag DUP") };
        }

        // The network may delay a `CONNECT` that its client has given up, so the will of that connection has no fixed place.
        if stamp.number == Stamp::WILL && !self.wills.contains_key(&stamp) {
            return Ok(());
        }
        if let Some(later) = seen.last.insert(stamp.device, stamp).filter(|last| *last > stamp) {
            return fail(&format!("after {later:?}"));
        }

        if self.sent.get(&(stamp.device, stamp.number)).is_some_and(|sent| sent.is_retained) {
            let stored = self.stored.entry(stamp.device).or_insert(stamp);
            *stored = stamp.max(*stored);
        }
        Ok(())
    }

    /// For each device, the oldest retained message that a new subscription may begin with.
    pub(crate) fn stored_retained(&self) -> BTreeMap<u64, Stamp> {
        self.stored.clone()
    }

    /// Whether the visitor has read the last retained messages that the watchers have received.
    pub(crate) fn has_visited_all(&self) -> bool {
        self.visited == self.stored
    }

    /// Checks a retained message against the result of [`Self::stored_retained`], and removes its device from that.
    pub(crate) fn check_retained(
        &mut self,
        message: &Publish,
        expected: &mut BTreeMap<u64, Stamp>,
    ) -> Result<(), Violation> {
        let stamp = Stamp::of(message)?;
        let oldest = expected.remove(&stamp.device);
        let is_retained = self.sent.get(&(stamp.device, stamp.number)).is_some_and(|sent| sent.is_retained);

        if !is_retained || oldest.is_some_and(|oldest| stamp < oldest) {
            return Err(Violation::new(NAME, format!("{stamp:?} is retained instead of {oldest:?}")));
        }
        reached("MQTT retained message checked");
        self.visited.insert(stamp.device, stamp);
        Ok(())
    }

    pub(super) fn pending_work(&self, vhost: &VhostState) -> Option<String> {
        if !self.is_required {
            return None;
        }
        if self.finished_devices.len() < PAIRS {
            return Some(format!("only the MQTT devices {:?} have finished", self.finished_devices));
        }

        let stats = vhost.mqtt_stats();
        let queues = vhost.queues().into_iter().filter(|queue| queue.config.queue_type.is_mqtt());
        let unsettled: u64 =
            queues.map(|queue| queue.stats.counters.ready + queue.stats.counters.leased).sum();

        if unsettled + stats.wills > 0
            || stats.connected != PAIRS as u64
            || stats.sessions != 2 * PAIRS as u64 + u64::from(vhost.id_of_queue(mixture::SESSION).is_some())
        {
            return Some(format!("MQTT has {unsettled} unsettled messages, and {stats:?}"));
        }
        (!self.has_visited_all())
            .then(|| format!("{:?} are retained instead of {:?}", self.visited, self.stored))
    }

    /// Checks that nothing was lost. The cluster must be idle.
    pub(super) fn check_final(&self) -> Result<(), Violation> {
        let has =
            |watcher: u64, key| self.watchers.get(&watcher).is_some_and(|seen| seen.messages.contains(key));

        for (key, sent) in self.sent.iter().filter(|(_, sent)| sent.is_acked) {
            let receivers = (0..PAIRS as u64).filter(|watcher| has(*watcher, key)).count();

            if receivers < if sent.is_job { 1 } else { PAIRS } {
                let detail =
                    format!("message {} of device {} has reached {receivers} watchers", key.1, key.0);
                return Err(Violation::new(NAME, detail));
            }
        }

        for (will, _) in self.wills.iter().filter(|(_, is_required)| **is_required) {
            if self.watchers.values().filter(|seen| seen.stamps.contains(will)).count() < PAIRS {
                return Err(Violation::new(NAME, format!("the will {will:?} has not reached all watchers")));
            }
        }
        Ok(())
    }
}
