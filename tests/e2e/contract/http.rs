//! Runs the contract through the HTTP API. Its users create and delete queues with the management API, on the same port.

use super::fixture::{APP, Fixture, JOBS};
use super::{Adapter, Login, Outgoing, PAYLOAD};
use crate::access::ADMIN_PASSWORD;
use crate::harness::{HttpClient, Node, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Reason, v1};
use serde_json::{Value as Json, json};
use std::time::Duration;
use tokio::time::sleep;

super::contract!(requests of Http);

struct Http {
    client: HttpClient,
    admin: HttpClient,
    vhost: &'static str,
}

impl Http {
    /// Repeats a request that a quota has refused, when the node allows it.
    async fn post(&self, client: &HttpClient, path: &str, body: &[u8]) -> Result<Json> {
        let path = format!("/v1/vhosts/{}/{path}", self.vhost);

        loop {
            let response = client.send("POST", &path, body).await?;
            if !response.body.contains(Reason::QuotaExceeded.code()) {
                return response.json();
            }

            ensure!(response.status == 429, "{response:?}");
            sleep(Duration::from_secs(response.header("retry-after").context("no Retry-After")?.parse()?))
                .await;
        }
    }

    async fn settle(&self, body: Json) -> Result<()> {
        self.post(&self.client, &format!("queues/{JOBS}/settle"), body.to_string().as_bytes()).await.map(drop)
    }

    /// The user gets the tag `management` only here, because the tag also lets it see the names of all queues.
    async fn manage_queue(&self, method: &str, name: &str, body: &[u8]) -> Result<()> {
        let user = json!({ "password": APP.password, "tags": "management" }).to_string();
        self.admin.send("PUT", &format!("/api/users/{}", APP.user), user.as_bytes()).await?.json()?;

        let path = format!("/api/queues/{}/{name}", self.vhost);
        self.client.send(method, &path, body).await?.json().map(drop)
    }
}

impl Adapter for Http {
    /// The lease of a job.
    type Delivery = Json;

    async fn connect(node: &Node, Login { user, password, vhost, name }: Login) -> Result<Self> {
        let client = HttpClient::new(node.ports.dashboard, user, password).with_header("User-Agent", name);
        let admin = HttpClient::new(node.ports.dashboard, "admin", ADMIN_PASSWORD);
        Ok(Self { client, admin, vhost })
    }

    async fn publish(&mut self, topic: &str, message: Outgoing) -> Result<()> {
        let mut client = self.client.clone();
        if let Some(trace) = message.trace {
            client = client.with_header("traceparent", trace);
        }
        if let Some(user) = message.user_id {
            client = client.with_header("Quorate-User-Id", user);
        }

        self.post(&client, &format!("topics/{topic}/messages"), &PAYLOAD).await.map(drop)
    }

    async fn receive(&mut self, queue: &str) -> Result<Json> {
        let pulled = self.post(&self.client, &format!("queues/{queue}/pull?wait_ms=60000"), b"").await?;
        Ok(pulled["messages"].get(0).context("no message arrived")?["lease"].clone())
    }

    async fn ack(&mut self, lease: Json) -> Result<()> {
        self.settle(json!({ "ack": [lease] })).await
    }

    async fn commit(&mut self, lease: Option<Json>, topic: &str) -> Result<()> {
        let message = json!({ "topic": topic, "payload": std::str::from_utf8(&PAYLOAD)? });
        self.settle(json!({ "ack": Vec::from_iter(lease), "publish": [message] })).await
    }

    async fn create_queue(&mut self, name: &str) -> Result<()> {
        self.manage_queue("PUT", name, br#"{"durable": true}"#).await
    }

    async fn delete_queue(&mut self, name: &str) -> Result<()> {
        self.manage_queue("DELETE", name, b"").await
    }
}

#[tokio::test]
async fn stream_quota_counts_a_pull_until_its_messages_are_settled() -> Result<()> {
    let node = Fixture::start().await?;
    node.set_quota(v1::Quota { streams_max: Some(1), ..Default::default() }).await?;
    node.add_job().await?;
    node.add_job().await?;

    let mut first: Http = node.connect(APP).await?;
    let mut second: Http = node.connect(APP).await?;
    let job = first.receive(JOBS).await?;
    node.expect_put_off(Reason::QuotaExceeded, async { second.receive(JOBS).await.map(drop) }).await?;

    // The next pull is not refused, even though it follows the settle at once.
    first.ack(job).await?;
    let path = format!("/v1/vhosts/{}/queues/{JOBS}/pull", APP.vhost);
    let pulled = first.client.send("POST", &path, b"").await?.json()?;
    first.ack(pulled["messages"][0]["lease"].clone()).await?;

    let is_refused = wait_until("a waiting pull to count", async || {
        ensure!(first.client.send("POST", &path, b"").await?.status == 429);
        Ok(())
    });
    tokio::select! {
        biased;
        received = second.receive(JOBS) => bail!("{received:?}"),
        refused = is_refused => refused?,
    }
    node.finish().await
}
