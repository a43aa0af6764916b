//! Tests large tokens, and the renewal and revocation of tokens while streams are open.

use crate::access::{expect_refusal, start_with_auth};
use crate::harness::{Cluster, WAIT_TIMEOUT, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{
    Client, ClientOptions, ConsumerOptions, Credentials, Message, PublisherOptions, Reason,
};
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;
use tokio::time::timeout;

const SUBJECT: &str = "system:serviceaccount:shop:packer";

/// A signing key and its JWKS file.
struct Issuer(TempDir);

impl Issuer {
    async fn new() -> Result<Self> {
        let issuer = Self(tempfile::tempdir()?);
        let output =
            run(&["token", "keys", "--key-file", &issuer.path("key"), "--jwks-file", &issuer.path("jwks")])
                .await?;

        ensure!(output.code == Some(0), "{output:?}");
        Ok(issuer)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn public_key(&self) -> Result<Value> {
        Ok(serde_json::from_slice::<Value>(&std::fs::read(self.path("jwks"))?)?["keys"][0].take())
    }

    async fn token(&self, audience: &str) -> Result<String> {
        let claims =
            ["--issuer=ops", "--audience", audience, "--subject", SUBJECT, "--role=admin", "--valid=1h"];
        let output =
            run(&[&["token", "create", "--key-file", &self.path("key")][..], &claims].concat()).await?;

        ensure!(output.code == Some(0), "{output:?}");
        Ok(output.stdout)
    }
}

async fn start(nodes: usize, jwks_file: &str, audience: &str) -> Result<Cluster> {
    let flags = [
        "--auth-jwks-file",
        jwks_file,
        "--auth-jwt-issuer=ops",
        "--auth-jwt-audience",
        audience,
        "--log-filter=info,audit=debug,openraft=error",
    ];

    start_with_auth(nodes, |_| Ok(flags.map(str::to_owned).to_vec())).await
}

fn connect(address: String, credentials: Credentials) -> Result<Client> {
    Ok(Client::new(&[address], ClientOptions { credentials: Some(credentials), ..ClientOptions::default() })?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_16_kib_with_colons_in_its_subject_is_accepted() -> Result<()> {
    let issuer = Issuer::new().await?;
    let audience = "audience".repeat(1_490);
    let token = issuer.token(&audience).await?;
    ensure!(token.len() > 16_000);

    let cluster = start(1, &issuer.path("jwks"), &audience).await?;
    let client = connect(cluster.nodes[0].address(), Credentials::token(&token)?)?;
    assert_eq!(client.who_am_i().await?.user, SUBJECT);

    client.create_user(SUBJECT, None, &[]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn proxied_consumer_keeps_its_lease_with_a_new_token_and_ends_without_its_key() -> Result<()> {
    let old = Issuer::new().await?;
    let new = Issuer::new().await?;
    let trusted = old.path("trusted");
    std::fs::write(&trusted, json!({ "keys": [old.public_key()?, new.public_key()?] }).to_string())?;

    let mut cluster = start(3, &trusted, "quorate").await?;
    cluster.create_subscribed_topic("jobs").await?;
    let arguments = cluster.nodes[0].arguments.clone();
    let proxy = cluster.add_node()?;
    proxy.arguments.extend(arguments);
    proxy.start()?;
    cluster.wait_ready().await?;

    let old_token = old.token("quorate").await?;
    let token_file = old.path("token");
    std::fs::write(&token_file, &old_token)?;
    let worker = connect(cluster.nodes[3].address(), Credentials::token_file(Path::new(&token_file))?)?;
    worker.publisher(PublisherOptions::default()).publish("jobs", Message::new("render")).await?;
    let mut consumer = worker.consume("jobs", ConsumerOptions::default()).await?;
    let job = consumer.next().await.context("no job")??;

    let thief = connect(cluster.nodes[3].address(), Credentials::token(&old_token)?)?;
    let mut stolen = thief.consume("jobs", ConsumerOptions::default()).await?;

    std::fs::write(&token_file, new.token("quorate").await?)?;
    wait_until("the node that serves the consumer to renew its token", async || {
        ensure!(cluster.nodes[..3].iter().any(|node| node.log().contains("renewed the token")));
        Ok(())
    })
    .await?;

    std::fs::copy(new.path("jwks"), &trusted)?;
    expect_refusal(
        Reason::Unauthenticated,
        timeout(WAIT_TIMEOUT, stolen.next()).await?.context("no error")?,
    )?;
    job.ack().await?;

    std::fs::write(&trusted, "")?;
    expect_refusal(
        Reason::Unauthenticated,
        timeout(WAIT_TIMEOUT, consumer.next()).await?.context("no error")?,
    )?;
    cluster.finish().await
}
