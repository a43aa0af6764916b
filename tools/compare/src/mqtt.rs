//! `compare mqtt`: 100 publishers send messages with QoS 1 to one persistent session.
//!
//! RabbitMQ stores the session in a quorum queue. Mosquitto is one process that acknowledges from memory.

use crate::brokers::{Broker, Cluster, Paths};
use crate::measure::command_line;
use crate::targets::Mqtt;
use anyhow::{Context, Result};
use quorate_bench::{Load, StopCondition, Target, run};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The name of the benchmark. RabbitMQ loads its plugin only for this one.
pub(crate) const BENCHMARK: &str = "mqtt";

/// The brokers that speak MQTT.
pub(crate) const BROKERS: [Broker; 3] = [Broker::Quorate, Broker::RabbitmqQuorum, Broker::Mosquitto];

/// The unacknowledged messages of the subscriber. The peers are configured to allow them.
pub(crate) const RECEIVE_MAX: u32 = 1_000;

const PUBLISHERS: u32 = 100;

/// The unacknowledged messages of a publisher: the default of Paho's Java client.
const WINDOW: u32 = 10;

/// The result of one round for one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MqttResult {
    /// The command-line arguments of `compare`.
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) acked_per_second: f64,
    /// Includes the time in which the subscriber catches up.
    pub(crate) received_per_second: f64,
}

/// Starts a cluster, publishes for `duration` and stops the cluster. Returns `None` if the broker is not installed.
pub(crate) async fn measure(broker: Broker, duration: Duration, paths: &Paths) -> Result<Option<MqttResult>> {
    let Some(cluster) = Cluster::start(broker, paths, BENCHMARK).await? else { return Ok(None) };
    let target = Mqtt { addresses: cluster.mqtt_addresses.clone() };
    let load = Load {
        producers: PUBLISHERS,
        window: WINDOW,
        queues: 1,
        consumers: 1,
        credit: RECEIVE_MAX,
        until: StopCondition::Elapsed(duration),
        ..Load::default()
    };

    target.prepare(&load.layout()).await?;
    let report = run(&target, &load, |_| {}).await?;
    cluster.stop().await?;

    let received_per_second = report.deliver.context("nothing was delivered")?.messages_per_second;
    eprintln!("{}: {received_per_second:.0} messages/s", broker.title());

    Ok(Some(MqttResult {
        command: command_line(),
        broker,
        acked_per_second: report.publish.messages_per_second,
        received_per_second,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "starts each installed broker; QUORATE_BIN must name the binary"]
    async fn every_installed_broker_delivers() {
        let Ok(binary) = std::env::var("QUORATE_BIN") else {
            return eprintln!("SKIPPED: QUORATE_BIN is not set");
        };
        let args = crate::Args::try_parse_from(["compare", "--quorate", &binary]).unwrap();

        for broker in BROKERS {
            let result = measure(broker, Duration::from_secs(2), &args.paths).await.unwrap();
            assert!(result.is_none_or(|result| result.received_per_second > 0.0));
        }
    }
}
