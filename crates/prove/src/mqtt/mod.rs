//! The clients of `quorate prove --protocol mqtt`.
//!
//! Each of the trial's two queues is a persistent session, one with QoS 2 and one with QoS 1. *Devices* lose their connections on
//! purpose, to check their wills. All messages pass through `amq.topic`, which is created and read back over gRPC.

mod devices;
mod publisher;
mod subscriber;

pub(crate) use devices::{DEVICE_ROUTING_KEY, Devices, run_device};
pub(crate) use publisher::publish;
pub(crate) use subscriber::{consume, subscribe};

use crate::connector::{Connector, Interrupted, in_time};
use crate::consumers::wait_for_stop;
use quorate_mqtt::client::ConnectOptions;
use quorate_mqtt::codec::Will;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

type Client = quorate_mqtt::client::Client<TcpStream>;

/// How long a client tries to complete its work after the load has ended. The nodes may need 90 s of it to recover.
const FINISH_TIMEOUT: Duration = Duration::from_secs(150);

/// Connects to the next node, and resumes a session that never expires.
async fn connect(
    connector: &mut Connector<'_>,
    client_id: &str,
    will: Option<Will>,
) -> Result<Client, Interrupted> {
    let options = ConnectOptions {
        client_id,
        clean_start: false,
        session_expiry_s: u32::MAX,
        will,
        ..ConnectOptions::default()
    };

    in_time(Client::connect(connector.next_socket().await?, options)).await
}

/// Abandons `work` if it takes too long after `stop` is set. The checks then report what is missing.
async fn finish_in_time(work: impl Future<Output = ()>, mut stop: watch::Receiver<bool>) {
    let deadline = async {
        wait_for_stop(&mut stop).await;
        sleep(FINISH_TIMEOUT).await;
    };

    tokio::select! {
        biased;
        () = work => {}
        () = deadline => {}
    }
}
