//! Starts Mosquitto. It has no cluster, so this is one process.

use super::{READY_TIMEOUT, find_binary, supervised_process, write_file};
use crate::brokers::Cluster;
use anyhow::{Context, Result};

/// Starts the system's Mosquitto, and waits until it accepts clients.
///
/// # Errors
/// [`super::NotInstalled`] if Mosquitto is not found, or another error if it fails to start.
pub(crate) async fn start_mosquitto(cluster: &mut Cluster) -> Result<()> {
    let program = find_binary("mosquitto", None)?;
    let port = cluster.allocate_ports()?.first().context("no free port")?.mqtt;
    cluster.addresses.truncate(1);
    cluster.mqtt_addresses.truncate(1);

    // By default, Mosquitto discards the messages of a session beyond the first 1,000.
    let file = cluster.dir.path().join("mosquitto.conf");
    write_file(
        &file,
        &format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nset_tcp_nodelay true\n"
        ),
    )?;

    let line = vec![program.display().to_string(), "-c".to_owned(), file.display().to_string()];
    cluster.processes.push(supervised_process(
        "mosquitto".to_owned(),
        line,
        Vec::new(),
        file.with_extension("log"),
    ));
    cluster.start_listening(&cluster.mqtt_addresses.clone(), READY_TIMEOUT).await
}
