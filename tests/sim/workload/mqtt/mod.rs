//! The MQTT clients. Each host has a device and a watcher, one of them with MQTT 3.1.1 and the other with MQTT 5.
//!
//! ```text
//!           ┌─► plant/N/data, plant/N/will ──► each watcher
//! devices ──┼─► retained ────────────────────► the visitor
//!           └─► jobs ─ shared subscription ──► one watcher
//! ```

pub(crate) mod connection;
mod device;
mod visitor;
mod watcher;

use super::Shared;
use crate::oracle::mqtt::PAIRS;
use crate::rng::Rng;
use quorate_mqtt::codec::Version;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;

/// How often a client checks whether it has something to do.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The clients' side of their sessions, by host. As MQTT demands, a client keeps it across a crash.
#[derive(Default)]
pub(super) struct Sessions {
    devices: [RefCell<device::Session>; PAIRS],
    watchers: [RefCell<watcher::Session>; PAIRS],
}

/// Starts the MQTT clients of one host.
pub(super) fn start(shared: &Rc<Shared>, host: u64) {
    shared.oracle.borrow_mut().mqtt.is_required = true;

    // `Shared::rng` would shift the streams of the gRPC clients. The time gives a restarted host new numbers.
    let rng = |role: &str| Rng::new(shared.seed, &format!("mqtt {role} {host} {:?}", super::now()));
    let (of_device, of_watcher) =
        if host == 0 { (Version::V3, Version::V5) } else { (Version::V5, Version::V3) };

    spawn_local(device::run(Rc::clone(shared), host, of_device, rng("device")));
    spawn_local(watcher::run(Rc::clone(shared), host, of_watcher, rng("watcher")));
    if host == 0 {
        spawn_local(visitor::run(Rc::clone(shared), rng("visitor")));
    }
}
