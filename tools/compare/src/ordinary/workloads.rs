//! The workloads that the Go client knows, by their names.

use anyhow::{Context, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Amqp,
    Mqtt,
}

/// One row of the results.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) protocol: Protocol,
    pub(crate) title: &'static str,
}

pub(crate) const WORKLOADS: [Workload; 16] = [
    amqp("confirm", "Confirms, one in flight"),
    amqp("confirm-50", "The same on 50 connections"),
    amqp("large", "Messages of 1 MiB"),
    amqp("prefetch-1", "Prefetch 1, one worker"),
    amqp("eight-workers", "Prefetch 1, eight workers"),
    amqp("prefetch-10", "Prefetch 10"),
    amqp("jobs", "Prefetch 1, four workers, jobs of 2 ms"),
    amqp("channel", "A channel for each publish"),
    amqp("declaration", "A declaration before each publish"),
    amqp("connection", "A connection for each publish"),
    amqp("calls", "Calls with a direct reply, 32 callers"),
    amqp("get", "`basic.get` and ack"),
    mqtt("mqtt-qos0", "MQTT QoS 0, 500 in flight"),
    mqtt("mqtt-fan-out", "MQTT QoS 0, deliveries to 100 subscribers"),
    mqtt("mqtt-qos1", "MQTT QoS 1, 100 in flight"),
    mqtt("mqtt-connection", "MQTT connect, publish and disconnect"),
];

const fn amqp(name: &'static str, title: &'static str) -> Workload {
    Workload { name, protocol: Protocol::Amqp, title }
}

const fn mqtt(name: &'static str, title: &'static str) -> Workload {
    Workload { name, protocol: Protocol::Mqtt, title }
}

/// Returns the named workloads, or all if there is no name.
pub(super) fn select(names: &[String]) -> Result<Vec<&'static Workload>> {
    if names.is_empty() {
        return Ok(WORKLOADS.iter().collect());
    }

    let find = |name: &String| {
        WORKLOADS.iter().find(|workload| workload.name == name).with_context(|| {
            let known = WORKLOADS.map(|workload| workload.name).join(", ");
            format!("there is no ordinary workload {name:?}: choose from {known}")
        })
    };
    names.iter().map(find).collect()
}
