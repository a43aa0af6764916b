//! Tests TLS on the client and peer ports: certificate checks and certificate rotation.

use crate::harness::{
    Authority, Cluster, WAIT_TIMEOUT, consume, get, numbered_payloads, publish, wait_until,
};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{CallError, Client, ClientOptions, KeyFiles, Reason, Refusal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The expiry years of the initial certificates and of their replacements.
const EXPIRY_YEARS: [i32; 2] = [2090, 2091];
/// The expiry of the replacement certificates (1 January 2091) as a Unix timestamp.
const NEW_EXPIRY: &str = "3818448000";

/// A cluster with TLS on the client and peer ports, and a separate certificate authority for each.
pub struct TlsCluster {
    pub cluster: Cluster,
    clients: Authority,
    peers: Authority,
}

impl TlsCluster {
    /// Starts the cluster. Clients need a certificate unless `allow_anonymous` is set.
    pub async fn start(nodes: usize, allow_anonymous: bool) -> Result<Self> {
        let mut cluster = Cluster::new(nodes)?;
        let clients = Authority::new(cluster.directory()?, "clients-ca")?;
        let peers = Authority::new(cluster.directory()?, "peers-ca")?;
        for node in &mut cluster.nodes {
            let client = clients.issue(&format!("client-{}", node.id), EXPIRY_YEARS[0])?;
            let peer = peers.issue(&format!("peer-{}", node.id), EXPIRY_YEARS[0])?;
            let mut paths = vec![
                ("client-cert", client.cert),
                ("client-key", client.key),
                ("peer-cert", peer.cert),
                ("peer-key", peer.key),
                ("peer-ca", peers.ca.clone()),
            ];
            if !allow_anonymous {
                paths.push(("client-ca", clients.ca.clone()));
            }
            node.arguments =
                paths.iter().map(|(what, path)| format!("--tls-{what}={}", path.display())).collect();
            node.arguments.push("--log-filter=info,quorate_wire=debug,openraft=error,h2=warn".to_owned());
        }
        let own = if allow_anonymous { None } else { Some(clients.issue("somebody", EXPIRY_YEARS[0])?) };
        cluster.options = clients.client_options(own)?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.wait_ready().await?;
        Ok(Self { cluster, clients, peers })
    }

    /// Overwrites the certificates of all nodes with new ones.
    fn rotate_certificates(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            self.clients.issue(&format!("client-{}", node.id), EXPIRY_YEARS[1])?;
            self.peers.issue(&format!("peer-{}", node.id), EXPIRY_YEARS[1])?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn certificate_rotation_under_load_loses_nothing() -> Result<()> {
    let mut secured = TlsCluster::start(3, true).await?;
    secured.cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let publishing = {
        let (client, confirmed) = (secured.cluster.client(0)?, Arc::clone(&confirmed));
        tokio::spawn(
            async move { publish(&client, "orders", numbered_payloads("load", 3_000), &confirmed).await },
        )
    };
    wait_until("the load to start", async || {
        ensure!(confirmed.load(Ordering::Relaxed) > 100, "{confirmed:?} are confirmed");
        Ok(())
    })
    .await?;
    secured.rotate_certificates()?;
    for node in &secured.cluster.nodes {
        wait_until("the new certificates to be loaded", async || {
            let (_, metrics) = get(node.ports.http, "/metrics").await?;
            for port in ["client", "peer"] {
                let expiry =
                    format!("quorate_tls_certificate_expiry_seconds{{port=\"{port}\"}} {NEW_EXPIRY}");
                ensure!(metrics.contains(&expiry), "{expiry} is not in:\n{metrics}");
            }
            Ok(())
        })
        .await?;
    }
    // A restart makes the node open new connections, which use the new certificates.
    secured.cluster.nodes[2].kill().await?;
    secured.cluster.nodes[2].start()?;
    secured.cluster.wait_ready().await?;
    let published = publishing.await??;
    let consumed = consume(&secured.cluster.client(2)?, "orders", published.len()).await?;
    consumed.check(&[published])?;
    secured.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plaintext_on_a_tls_port_is_refused_with_its_reason() -> Result<()> {
    let secured = TlsCluster::start(1, true).await?;
    let node = &secured.cluster.nodes[0];
    let plain = Client::new(&[node.address()], ClientOptions::default())?;
    let refusal = into_refusal(plain.status().await)?;
    ensure!(refusal.reason == Reason::PermissionDenied, "{refusal}");
    ensure!(refusal.message.contains("requires TLS"), "{refusal}");
    wait_until("the failure to be logged", async || {
        ensure!(node.log().contains("the TLS handshake of an incoming connection failed"));
        Ok(())
    })
    .await?;
    for port in [node.ports.client, node.ports.peer] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await?;
        let mut answer = String::new();
        timeout(WAIT_TIMEOUT, stream.read_to_string(&mut answer)).await??;
        ensure!(answer.starts_with("HTTP/1.1 400") && answer.contains("requires TLS"), "{answer:?}");
    }
    secured.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_without_trusted_certificate_is_rejected() -> Result<()> {
    let secured = TlsCluster::start(1, false).await?;
    secured
        .cluster
        .client(0)?
        .status()
        .await
        .context("a client with a trusted certificate must be accepted")?;
    let other_authority = Authority::new(secured.cluster.directory()?, "strangers-ca")?;
    let foreign = other_authority.issue("foreign", EXPIRY_YEARS[0])?;
    let address = secured.cluster.nodes[0].address();
    for own in [None, Some(foreign)] {
        expect_connect_failure(&address, secured.clients.client_options(own)?).await?;
    }
    // Conversely, a client that trusts another authority rejects the node.
    let error = expect_connect_failure(&address, other_authority.client_options(None)?).await?;
    ensure!(error.contains("certificate"), "the error must give the reason: {error}");
    secured.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_without_trusted_certificate_is_rejected() -> Result<()> {
    let secured = TlsCluster::start(1, true).await?;
    let address = format!("127.0.0.1:{}", secured.cluster.nodes[0].ports.peer);
    let dial = async |own: Option<KeyFiles>| {
        let options = secured.peers.client_options(own)?;
        let channel = options.connect.channel(&address, &options.channel)?;
        let answered = timeout(Duration::from_secs(10), quorate_wire::ping(channel)).await?;
        anyhow::Ok(answered.is_ok())
    };
    ensure!(
        dial(Some(secured.peers.issue("peer-9", EXPIRY_YEARS[0])?)).await?,
        "a peer with a trusted certificate must be accepted"
    );
    ensure!(!dial(None).await?, "a peer without a certificate was accepted");
    let client_certificate = secured.clients.issue("peer-9", EXPIRY_YEARS[0])?;
    ensure!(
        !dial(Some(client_certificate)).await?,
        "a peer with a certificate from the client authority was accepted"
    );
    secured.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn unusable_renewal_and_expiry_of_the_ca_are_reported() -> Result<()> {
    /// 1 January 2100.
    const CA_EXPIRY_MS: u64 = 4_102_444_800_000;
    let secured = TlsCluster::start(1, false).await?;

    secured.peers.issue_for("peer-1", 2200, &["another-host"])?;
    wait_until("the certificate to be refused", async || {
        let problems = secured.cluster.status().await?.problems;
        ensure!(problems.iter().any(|problem| problem.text.contains("subjectAltName lacks")), "{problems:?}");
        Ok(())
    })
    .await?;

    let options = secured.peers.client_options(Some(secured.peers.issue("peer-9", EXPIRY_YEARS[0])?))?;
    let address = format!("127.0.0.1:{}", secured.cluster.nodes[0].ports.peer);
    quorate_wire::ping(options.connect.channel(&address, &options.channel)?).await?;

    secured.peers.issue("peer-1", 2200)?;
    secured.clients.issue("client-1", 2200)?;
    wait_until("the CAs to expire first", async || {
        let node = secured.cluster.status().await?.nodes.remove(0);
        ensure!(
            node.certificate_error.is_empty() && node.certificate_expires_at_ms == Some(CA_EXPIRY_MS),
            "{node:?}"
        );
        Ok(())
    })
    .await?;
    secured.cluster.finish().await
}

fn into_refusal<T>(outcome: Result<T, CallError>) -> Result<Refusal> {
    match outcome {
        Ok(_) => bail!("the operation succeeded"),
        Err(CallError::Refused(refusal)) => Ok(refusal),
        Err(error) => Err(error.into()),
    }
}

/// Checks that a client with these options cannot connect, and returns its last error message.
async fn expect_connect_failure(address: &str, options: ClientOptions) -> Result<String> {
    let options = ClientOptions { call_timeout: Duration::from_secs(2), ..options };
    match Client::new(&[address], options)?.status().await {
        Ok(_) => bail!("the client was accepted"),
        Err(CallError::TimedOut { last, .. }) => Ok(last.message),
        Err(error) => Err(error.into()),
    }
}
