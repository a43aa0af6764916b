//! Passwords and tokens are sent in plain text only to loopback addresses.

use futures::future::BoxFuture;
use quorate_client::{Client, ClientOptions, Connect, ConnectError, Credentials, Reason};
use quorate_wire::{AddressError, ChannelOptions, TcpNet};
use std::sync::{Arc, Mutex};

fn with_credentials() -> [ClientOptions; 2] {
    [Credentials::password("ann", "secret"), Credentials::token("a.b.c")]
        .map(|credentials| ClientOptions { credentials: Some(credentials.unwrap()), ..Default::default() })
}

#[tokio::test]
async fn credentials_without_tls_are_refused_for_other_machines() {
    let remote = [
        "192.0.2.1:7411",
        "0.0.0.0:7411",
        "[2001:db8::1]:7411",
        "127.0.0.1.example.com:7411",
        "localhost.example.com:7411",
        "app.localhost:7411",
        "127.0.0.1:7411@example.com:7411",
        "localhost:7411@example.com:7411",
    ];
    for options in with_credentials() {
        for address in remote {
            let refused = Client::new(&["127.0.0.1:7411", address], options.clone()).err();
            assert_eq!(refused, Some(ConnectError::Insecure { address: address.to_owned() }));
            assert!(Client::new(&[address], ClientOptions { insecure: true, ..options.clone() }).is_ok());
        }
        let local = ["127.0.0.1:1", "127.8.9.10:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1"];
        assert!(Client::new(&local, options).is_ok());
    }
}

#[tokio::test]
async fn new_passwords_without_tls_are_refused_for_other_machines() {
    let client = Client::new(&["192.0.2.1:7411"], ClientOptions::default()).unwrap();
    let created = client.create_user("ann", Some("a-long-password"), &[]).await;
    let changed = client.change_password("ann", Some("a-long-password")).await;
    for error in [created.unwrap_err(), changed.unwrap_err()] {
        assert_eq!(error.refusal().reason, Reason::InvalidArgument, "{error}");
        assert!(error.to_string().contains("plain text"), "{error}");
    }
}

/// Records the addresses for which channels are created.
#[derive(Default)]
struct RecordingNet(Mutex<Vec<String>>);

impl Connect for RecordingNet {
    fn channel(
        &self,
        address: &str,
        options: &ChannelOptions,
    ) -> Result<tonic::transport::Channel, AddressError> {
        self.0.lock().unwrap().push(address.to_owned());
        TcpNet.channel(address, options)
    }

    fn open(&self, address: &str) -> BoxFuture<'static, std::io::Result<quorate_wire::Socket>> {
        TcpNet.open(address)
    }

    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, std::io::Result<()>> {
        TcpNet.probe(address)
    }
}

#[tokio::test]
async fn localhost_is_not_looked_up_when_credentials_are_sent_in_plain_text() {
    let net = Arc::new(RecordingNet::default());
    let [options, _] = with_credentials();
    Client::new(&["localhost:7411"], ClientOptions { connect: net.clone(), ..options }).unwrap();
    assert_eq!(net.0.lock().unwrap().last().unwrap(), "127.0.0.1:7411");
}
