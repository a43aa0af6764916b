//! Tests which users and permissions a node applies: after a restart without a majority, and directly after a change.

use crate::access::{ADMIN_PASSWORD, CLERK_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, HttpClient, Node, amqp, mqtt, wait_until};
use crate::sign_in::sign_in;
use anyhow::{Result, ensure};
use quorate_client::{CallError, Client, ClientOptions, Credentials, Message, Reason, v1};
use std::time::Duration;

const FORMER: &str = "former";
const QUEUE: &str = "payroll";
const PAYLOAD: &str = "a private payload";

/// A client of one node that makes one attempt for each call.
fn client_of(cluster: &Cluster, node: usize, user: &str, password: &str) -> Result<Client> {
    let credentials = Some(Credentials::password(user, password)?);
    let options =
        ClientOptions { credentials, call_timeout: Duration::from_secs(3), ..cluster.options.clone() };

    Ok(Client::new(&[cluster.nodes[node].address()], options)?)
}

/// Exports the users from the node's own replica, which needs no majority.
async fn export_from_replica(client: &Client) -> Result<(), CallError> {
    let request =
        v1::ExportDefinitionsRequest { access_only: true, from_replica: true, ..Default::default() };

    client.export_definitions(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_gives_a_login_only_the_status_until_it_has_caught_up() -> Result<()> {
    let mut cluster = start_with_auth(3, no_extra_arguments).await?;
    let admin = cluster.client_of(0)?;
    admin.create_user(FORMER, Some(CLERK_PASSWORD), &["admin".to_owned()]).await?;
    cluster.create_subscribed_topic(QUEUE).await?;
    admin.publisher(Default::default()).publish(QUEUE, Message::new(PAYLOAD)).await?;
    cluster.wait_converged().await?;

    cluster.nodes[2].terminate(Duration::from_secs(30)).await?;
    admin.delete_user(FORMER).await?;
    for node in &mut cluster.nodes[..2] {
        node.kill().await?;
    }
    cluster.nodes[2].start()?;

    let former = client_of(&cluster, 2, FORMER, CLERK_PASSWORD)?;
    let status = wait_until("the status", async || Ok(former.status().await?)).await?;
    ensure!(status.problems.iter().any(|problem| problem.code == "NO_MAJORITY"), "{status:?}");
    ensure!(!format!("{status:?}").contains(QUEUE), "{status:?}");

    check_protocols_refuse(&cluster, &former).await?;
    check_dashboard_shows_the_outage(&cluster.nodes[2]).await?;

    // A node that has caught up once keeps serving its users without a majority.
    cluster.nodes[..2].iter_mut().try_for_each(Node::start)?;
    cluster.wait_ready().await?;
    for node in &mut cluster.nodes[..2] {
        node.kill().await?;
    }
    export_from_replica(&client_of(&cluster, 2, "admin", ADMIN_PASSWORD)?).await?;
    ensure!(former.status().await.is_err_and(|error| error.refusal().reason == Reason::Unauthenticated));

    cluster.finish().await
}

async fn check_protocols_refuse(cluster: &Cluster, former: &Client) -> Result<()> {
    let calls = tokio::join!(export_from_replica(former), former.who_am_i(), former.stats(0));
    for refused in [calls.0.err(), calls.1.err(), calls.2.err()] {
        ensure!(
            refused.as_ref().is_some_and(|error| error.refusal().reason == Reason::NotReady),
            "{refused:?}"
        );
    }

    let options =
        quorate_amqp::client::ConnectOptions { user: FORMER, password: CLERK_PASSWORD, ..Default::default() };
    ensure!(amqp::connect(cluster, 2, options).await.is_err());

    let options = quorate_mqtt::client::ConnectOptions {
        client_id: FORMER,
        user: Some(FORMER),
        password: Some(CLERK_PASSWORD),
        ..Default::default()
    };
    ensure!(mqtt::connect(cluster, 2, options).await.is_err());

    let http = HttpClient::new(cluster.nodes[2].ports.dashboard, FORMER, CLERK_PASSWORD);
    for (method, path) in [("GET", "/api/whoami"), ("POST", "/v1/vhosts/%2F/queues/payroll/pull")] {
        let response = http.send(method, path, b"").await?;
        ensure!(response.status == 503 && response.body.contains("outdated"), "{path}: {response:?}");
    }
    Ok(())
}

async fn check_dashboard_shows_the_outage(node: &Node) -> Result<()> {
    let browser = sign_in(node, FORMER, CLERK_PASSWORD).await?;
    let pages = [
        ("/nodes", 200),
        ("/", 503),
        ("/access", 503),
        ("/queue?name=payroll", 503),
        ("/payload?name=payroll&offset=0", 503),
        ("/actions/purge?name=payroll", 503),
    ];

    for (path, status) in pages {
        let page = browser.send("GET", path, b"").await?;
        ensure!(page.status == status && page.body.contains("Outage: nodes 1 and 2"), "{path}: {page:?}");
        ensure!(!page.body.contains(PAYLOAD), "{path}: {page:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_directly_after_a_change_of_roles_has_the_new_permissions() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[(&["consume"], "#")]).await?;

    for round in 0..200 {
        let roles = Vec::from_iter((round % 2 == 1).then(|| "clerk".to_owned()));
        admin.set_roles("clerk", &roles).await?;

        ensure!(clerk.who_am_i().await?.roles == roles, "round {round}");
    }
    cluster.finish().await
}
