//! Tests that the administration gives the same answers through every node, and what it says about all virtual hosts.

use crate::access::{ADMIN_PASSWORD, expect_refusal, no_extra_arguments, start_with_auth};
use crate::harness::amqp::{self, CHANNEL};
use crate::harness::{Cluster, DEFAULT_GROUP, HttpClient, WAIT_TIMEOUT, group, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::QueueDeclare;
use quorate_client::{Client, ConfigureMode, Message, PublisherOptions, Reason, Settings};
use quorate_wire::peer::{Link, ListQuery, ListRequest, Member, QueryRequest, peers_client::PeersClient};
use serde_json::{Value as Json, json};

const LISTS: [&str; 7] = ["overview", "vhosts", "queues", "exchanges", "bindings", "policies", "definitions"];

fn api(cluster: &Cluster, node: usize) -> HttpClient {
    HttpClient::new(cluster.nodes[node].ports.dashboard, "admin", ADMIN_PASSWORD)
}

async fn get(api: &HttpClient, path: &str) -> Result<Json> {
    api.send("GET", &format!("/api/{path}"), b"").await?.json().with_context(|| path.to_owned())
}

async fn topic_names(client: &Client) -> Result<Vec<String>> {
    Ok(client.topics().await?.into_iter().map(|topic| topic.name).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_replica_and_draining_nodes_answer_like_the_others() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let cluster = start_with_auth(4, no_extra_arguments).await?;
    let remote = cluster.client_of(3)?;
    remote.create_topic("orders", Settings::new()).await?;
    remote.create_queue("packing", Settings::new(), &[("orders", "new")]).await?;
    remote.bind("orders", "packing", "#").await?;
    remote.publisher(PublisherOptions::default()).publish("orders", Message::new("book")).await?;

    for node in [0, 3] {
        let api = api(&cluster, node);
        assert_eq!(get(&api, "overview").await?["queue_totals"]["messages"], 1);
        assert_eq!(get(&api, "vhosts").await?[0]["messages"], 1);
        assert_eq!(get(&api, "queues?page=1&sort=messages").await?["items"][0]["name"], "packing");
        assert_eq!(get(&api, "bindings/%2F/e/orders/q/packing/new").await?["routing_key"], "new");
    }
    assert_eq!(remote.purge_queue("packing").await?, 1);

    // Some of these get no replica on the node that creates them.
    for number in 0..8 {
        let path = format!("/api/vhosts/shop-{number}");
        assert_eq!(api(&cluster, 0).send("PUT", &path, b"{}").await?.status, 201);
        assert_eq!(api(&cluster, 1).send("DELETE", &path, b"").await?.status, 204);
    }

    cluster.client(0)?.drain(3, WAIT_TIMEOUT, 2 * WAIT_TIMEOUT).await?;
    for client in [remote, cluster.client_of(2)?] {
        assert_eq!(client.describe_topic("orders").await?.bindings.len(), 2);
        assert_eq!(client.describe_queue("packing").await?.name(), "packing");
        assert_eq!(client.queues().await?.len(), 1);
    }
    cluster.client(0)?.undrain(3).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standard_exchanges_exist_before_any_amqp_client_has_connected() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_queue("heating", Settings::new(), &[("amq.direct", "#")]).await?;
    client.create_vhost("shop").await?;

    let standard = ["amq.direct", "amq.fanout", "amq.headers", "amq.match", "amq.topic"];
    for names in [topic_names(&client).await?, topic_names(&client.vhost("shop")).await?] {
        ensure!(standard.iter().all(|name| names.iter().any(|found| found == name)), "{names:?}");
    }

    // They do not count as contents.
    client.delete_vhost("shop").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_administrator_changes_the_exclusive_queue_of_another_client() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let clerk = cluster.create_clerk(&[(&["configure", "consume", "publish"], "#")]).await?;
    let login = ConnectOptions { user: "admin", password: ADMIN_PASSWORD, ..ConnectOptions::default() };
    let mut owner = amqp::connect(&cluster, 0, login).await?;
    owner.call(CHANNEL, QueueDeclare { exclusive: true, ..amqp::queue("replies") }).await?;

    expect_refusal(Reason::WrongOwner, clerk.purge_queue("replies").await)?;
    expect_refusal(Reason::WrongOwner, clerk.bind("amq.topic", "replies", "#").await)?;
    expect_refusal(Reason::WrongOwner, clerk.delete_queue("replies").await)?;
    cluster.client(0)?.delete_queue("replies").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redirecting_dead_letters_needs_the_permission_for_their_topic() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let clerk = cluster.create_clerk(&[(&["configure", "consume"], "inbox")]).await?;
    let admin = cluster.client(0)?;
    admin.create_topic("pay", Settings::new()).await?;
    admin.create_queue("inbox", Settings::new().dead_letter_exchange("pay"), &[]).await?;

    let redirect = Settings::new().dead_letter_routing_key("refund");
    let changed = clerk.configure_queue("inbox", &redirect, ConfigureMode::KeepMessages).await;
    expect_refusal(Reason::PermissionDenied, changed)?;
    clerk.configure_queue("inbox", &Settings::new().max_length(5), ConfigureMode::KeepMessages).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_answer_while_virtual_hosts_are_created_and_deleted() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let api = api(&cluster, 0);
    let path = |name| anyhow::Ok(cluster.directory()?.join(name).display().to_string());
    let file = path("all.backup")?;
    let password = path("admin.txt")?;
    let backup =
        ["backup", "--all", "--overwrite", "--file", &file, "--user=admin", "--password-file", &password];

    let changes = async {
        for number in 0..10 {
            let path = format!("/api/vhosts/review-{number}");
            ensure!(api.send("PUT", &path, b"{}").await?.status == 201);
            ensure!(api.send("DELETE", &path, b"").await?.status == 204);
        }
        Ok(())
    };
    let reads = async {
        loop {
            for path in LISTS {
                let answer = get(&api, path).await?;
                ensure!(answer.get("unavailable_vhosts").is_none_or(|names| *names == json!([])), "{answer}");
            }
            cluster.nodes[0].run_command(&backup).await?;
        }
    };
    tokio::select! {
        result = changes => result?,
        result = reads => return result,
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unavailable_virtual_host_is_marked_and_never_left_out() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let mut cluster = start_with_auth(5, no_extra_arguments).await?;
    wait_until("the system group to tolerate two failures", async || {
        let status = cluster.status().await?;
        let voters = group(&status, 0)?.voters.len();
        ensure!(voters == 5, "it has {voters} voters");
        Ok(())
    })
    .await?;
    for node in &mut cluster.nodes[1..3] {
        node.kill().await?;
    }

    let api = api(&cluster, 0);
    wait_until("the others to answer", async || {
        let overview = get(&api, "overview").await?;
        ensure!(overview["unavailable_vhosts"] == json!(["/"]), "{overview}");
        Ok(())
    })
    .await?;

    let remote = cluster.client_of(4)?;
    ensure!(!remote.summarize_vhosts().await?[0].is_available);
    ensure!(remote.search("amq", 0).await?.unavailable_vhosts == ["/"]);

    let hosts = get(&api, "vhosts").await?;
    ensure!(hosts[0]["name"] == "/" && hosts[0]["cluster_state"].to_string().contains("stopped"), "{hosts}");
    for path in ["/api/queues", "/api/definitions"] {
        ensure!(api.send("GET", path, b"").await?.status == 503, "{path} has left the virtual host out");
    }

    for node in &mut cluster.nodes[1..3] {
        node.start()?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_of_another_release_gets_a_retryable_refusal() -> Result<()> {
    /// Release 0.1.0 asks for the unsettled messages with this kind.
    const REMOVED_KIND: i32 = 13;

    let cluster = Cluster::start(1).await?;
    let status = cluster.status().await?;
    let node = &status.nodes[0];
    let target = Some(Member { node: node.id, incarnation: u64::from_str_radix(&node.incarnation, 16)? });
    let link = Some(Link { cluster_id: status.cluster_id.clone(), source: None, target });
    let mut peer =
        PeersClient::new(cluster.options.connect.channel(&node.peer_address, &cluster.options.channel)?);

    let query = Some(ListQuery { kind: REMOVED_KIND, ..ListQuery::default() });
    let listed = peer.list(ListRequest { link: link.clone(), group: DEFAULT_GROUP, query }).await;
    let queried = peer.query(QueryRequest { link, group: DEFAULT_GROUP, target: None }).await;
    for error in [listed.err(), queried.err()] {
        let refusal = quorate_wire::refusal_of(&error.context("the query was answered")?);
        ensure!(refusal.is_retryable(), "{refusal}");
    }
    cluster.finish().await
}
