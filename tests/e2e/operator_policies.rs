//! Tests that the name of a queue does not free a tenant from an operator policy.

use crate::access::{ADMIN_PASSWORD, CLERK_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, HttpClient, amqp, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_amqp::client::ConnectOptions;
use quorate_client::{Client, ClientOptions, ConfigureMode, Credentials, Settings};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// The queues that the tenant names, by the way in which it creates them.
const BY_AMQP: [&str; 2] = ["quorate.link.amqp", "federation: jobs -> quorate 1"];
const BY_GRPC: &str = "quorate.link.grpc";
const BY_MANAGEMENT_API: &str = "quorate.link.api";
const BY_SHOVEL: &str = "quorate.link.destination";

const OF_ADMINISTRATOR: &str = "quorate.link.administrator";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_queues_of_links_and_administrators_are_exempt_from_an_operator_policy() -> Result<()> {
    let mut cluster = start_with_auth(1, no_extra_arguments).await?;
    let admin = HttpClient::new(cluster.nodes[0].ports.dashboard, "admin", ADMIN_PASSWORD);

    put(&admin, "users/tenant", json!({ "password": CLERK_PASSWORD, "tags": "policymaker" })).await?;
    put(&admin, "permissions/%2F/tenant", json!({ "configure": ".*", "write": ".*", "read": ".*" })).await?;
    put(&admin, "policies/%2F/short", policy(&json!({ "expires": 7_000_000 }))).await?;
    put(&admin, "operator-policies/%2F/retention", policy(&json!({ "message-ttl": 5_000_000 }))).await?;

    put(&admin, &format!("queues/%2F/{OF_ADMINISTRATOR}"), json!({ "durable": true })).await?;
    create_queues_as_tenant(&cluster).await?;
    wait_for_policies(&admin, 5_000_000).await?;

    // The leader assigns a changed policy from the stored queues alone.
    cluster.nodes[0].kill().await?;
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    put(&admin, "operator-policies/%2F/retention", policy(&json!({ "message-ttl": 4_000_000 }))).await?;
    wait_for_policies(&admin, 4_000_000).await?;

    cluster.finish().await
}

async fn create_queues_as_tenant(cluster: &Cluster) -> Result<()> {
    let options = ConnectOptions { user: "tenant", password: CLERK_PASSWORD, ..Default::default() };
    let mut connection = amqp::connect(cluster, 0, options).await?;
    for name in BY_AMQP {
        connection.call(amqp::CHANNEL, amqp::queue(name)).await?;
    }

    let credentials = Some(Credentials::password("tenant", CLERK_PASSWORD)?);
    let client = Client::new(&cluster.addresses(), ClientOptions { credentials, ..cluster.options.clone() })?;
    client.create_queue(BY_GRPC, Settings::new(), &[]).await?;
    let without_mark = Settings::new().annotation("untrusted", None);
    client.configure_queue(BY_GRPC, &without_mark, ConfigureMode::KeepMessages).await?;

    let http = HttpClient::new(cluster.nodes[0].ports.dashboard, "tenant", CLERK_PASSWORD);
    put(&http, &format!("queues/%2F/{BY_MANAGEMENT_API}"), json!({ "durable": true })).await?;

    // The shovel declares its destination, and a queue of its own.
    let shovel = json!({ "src-uri": "amqp://", "src-exchange": "amq.fanout", "dest-uri": "amqp://", "dest-queue": BY_SHOVEL });
    put(&http, "parameters/shovel/%2F/copy", json!({ "value": shovel })).await
}

/// Waits until the tenant's queues have this time to live, and no queue has the ordinary policy.
async fn wait_for_policies(admin: &HttpClient, ttl_ms: u64) -> Result<()> {
    wait_until("the policies", async || {
        let queues = admin.send("GET", "/api/queues/%2F", b"").await?.json()?;
        let mut applied = BTreeMap::new();
        for queue in queues.as_array().context("no list")? {
            let name = queue["name"].as_str().context("no name")?;
            applied.insert(name, &queue["effective_policy_definition"]);
        }
        applied.retain(|name, _| !name.starts_with("amq."));

        for name in BY_AMQP.into_iter().chain([BY_GRPC, BY_MANAGEMENT_API, BY_SHOVEL]) {
            let definition = applied.remove(name);
            ensure!(definition == Some(&json!({ "message-ttl": ttl_ms })), "{name} has {definition:?}");
        }

        let is_exempt =
            |definition: &&Json| definition.get("message-ttl").or(definition.get("expires")).is_none();
        ensure!(applied.len() == 2 && applied.values().all(is_exempt), "{applied:?}");
        Ok(())
    })
    .await
}

fn policy(definition: &Json) -> Json {
    json!({ "pattern": ".*", "apply-to": "queues", "definition": definition })
}

async fn put(client: &HttpClient, path: &str, body: Json) -> Result<()> {
    let response = client.send("PUT", &format!("/api/{path}"), body.to_string().as_bytes()).await?;

    response.json().map(drop).with_context(|| path.to_owned())
}
