//! The rules that hold for every protocol.

use super::fixture::{APP, Fixture, JOBS, RESULTS, SECRET};
use super::{Adapter, Login, Outgoing};
use crate::harness::wait_until;
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Reason, TailEvent, TraceParent, v1};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

const PLAIN: Outgoing = Outgoing { trace: None, user_id: None };
const SECOND_LOGIN: Login = Login { password: "the-second-password", ..APP };

pub async fn publishes_deliveries_and_acks_are_counted<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let mut app: A = node.connect(APP).await?;
    for _ in 0..3 {
        app.publish(JOBS, PLAIN).await?;
        let delivery = app.receive(JOBS).await?;
        node.expect_metric("consumers", 1).await?;
        app.ack(delivery).await?;
    }

    for counter in [
        "published_messages_total",
        "publish_seconds_count",
        "delivered_messages_total",
        "settle_requests_total",
        "settled_messages_total",
    ] {
        node.expect_metric(counter, 3).await?;
    }
    ensure!(node.metric("published_bytes_total").await? >= 3 * super::PAYLOAD.len() as u64);
    Ok(())
}

pub async fn transactions_are_counted<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.add_job().await?;

    let mut worker: A = node.connect(APP).await?;
    let job = worker.receive(JOBS).await?;
    worker.commit(Some(job), RESULTS).await?;

    node.expect_metric("published_messages_total", 2).await?;
    node.expect_metric("settled_messages_total", 1).await
}

pub async fn refusals_are_counted_once_by_reason<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.add_full_queue("app.full").await?;

    ensure!(node.connect::<A>(APP).await?.publish(JOBS, PLAIN).await.is_err());
    ensure!(node.connect::<A>(APP).await?.publish("app.missing", PLAIN).await.is_err());
    ensure!(node.connect::<A>(APP).await?.receive("app.missing").await.is_err());

    node.expect_metric(r#"publish_refused_total{reason="BACKLOG_FULL"}"#, 1).await?;
    node.expect_metric(r#"publish_refused_total{reason="TOPIC_NOT_FOUND"}"#, 1).await?;
    node.expect_metric(r#"requests_refused_total{reason="QUEUE_NOT_FOUND"}"#, 1).await?;
    node.expect_metric("published_messages_total", 1).await
}

pub async fn message_is_traced_from_publish_to_ack<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let trace = TraceParent::new_root([7, 8], 9, true);
    let mut app: A = node.connect(APP).await?;

    app.publish(JOBS, Outgoing { trace: Some(trace), ..PLAIN }).await?;
    let delivery = app.receive(JOBS).await?;
    app.ack(delivery).await?;

    node.expect_all_spans(trace).await
}

pub async fn tail_shows_a_message_and_its_trace_names_the_publisher<A: Adapter>(
    node: &mut Fixture,
) -> Result<()> {
    let mut tail = node.admin.tail(A::JOBS_TOPIC, None).await?;
    node.publish_once::<A>().await?;

    let TailEvent::Message(tailed) = tail.next().await? else { bail!("the tail has skipped the message") };
    ensure!(tailed.stored.message.payload == super::PAYLOAD, "{tailed:?}");
    ensure!(tailed.routes.iter().any(|route| route.queue == JOBS), "{tailed:?}");

    let request = v1::TraceRequest {
        topic: A::JOBS_TOPIC.to_owned(),
        routing_key: Some(tailed.stored.message.routing_key),
        ..Default::default()
    };
    let stories = node.admin.trace(request, drop).await?.stories;
    ensure!(stories.len() == 1 && stories[0].events[0].publisher.starts_with(APP.name), "{stories:?}");
    Ok(())
}

pub async fn ack_in_a_transaction_is_traced<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let trace = TraceParent::new_root([7, 8], 9, true);
    let mut app: A = node.connect(APP).await?;

    app.publish(JOBS, Outgoing { trace: Some(trace), ..PLAIN }).await?;
    let job = app.receive(JOBS).await?;
    app.commit(Some(job), RESULTS).await?;

    node.expect_all_spans(trace).await
}

pub async fn changes_are_audited<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let mut app: A = node.connect(APP).await?;
    app.create_queue("app.new").await?;
    app.delete_queue("app.new").await?;

    for act in ["create_queue", "delete_queue"] {
        node.expect_log(
            "audit",
            json!({ "message": "done", "user": "app", "act": act, "on": "shop/app.new" }),
        )
        .await?;
    }
    Ok(())
}

pub async fn forbidden_actions_are_refused_and_audited<A: Adapter>(node: &mut Fixture) -> Result<()> {
    // A client may look a topic up before it publishes, and would otherwise stop there.
    let observe = v1::Grant {
        permissions: vec!["observe".to_owned()],
        vhost: APP.vhost.to_owned(),
        name_filter: "#".to_owned(),
        name_regex: None,
    };
    node.admin.put_role("observer", vec![observe]).await?;
    node.admin.set_roles(APP.user, &["observer".to_owned()]).await?;

    ensure!(node.connect::<A>(APP).await?.publish(SECRET, PLAIN).await.is_err());
    ensure!(node.connect::<A>(APP).await?.commit(None, SECRET).await.is_err());
    ensure!(node.connect::<A>(APP).await?.receive(SECRET).await.is_err());
    ensure!(node.connect::<A>(APP).await?.create_queue(SECRET).await.is_err());
    ensure!(node.connect::<A>(APP).await?.delete_queue(SECRET).await.is_err());

    for act in ["publish", "consume", "create_queue", "delete_queue"] {
        node.expect_log(
            "audit",
            json!({ "user": "app", "act": act, "on": "shop/secret", "reason": "PERMISSION_DENIED" }),
        )
        .await?;
    }
    ensure!(node.counters(SECRET).await?.routed == 0);
    Ok(())
}

pub async fn wrong_password_and_foreign_vhost_are_refused<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.import(json!({ "vhosts": [{ "name": "other" }] })).await?;

    for login in [Login { password: "wrong", ..APP }, Login { vhost: "other", ..APP }] {
        ensure!(async { node.connect::<A>(login).await?.receive(JOBS).await }.await.is_err());
    }

    node.expect_log("audit", json!({ "message": "login failed", "user": "app" })).await?;
    node.expect_log("client", json!({ "user": "app", "reason": "PERMISSION_DENIED" })).await
}

pub async fn old_password_is_refused<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.publish_once::<A>().await?;
    node.set_password(SECOND_LOGIN, false).await?;

    wait_until("the new password to apply", async || {
        node.connect::<A>(SECOND_LOGIN).await?.publish(JOBS, PLAIN).await
    })
    .await?;
    ensure!(node.publish_once::<A>().await.is_err());
    Ok(())
}

pub async fn new_password_closes_connections_only_on_request<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let mut first: A = node.connect(APP).await?;
    first.publish(JOBS, PLAIN).await?;
    let job = first.receive(JOBS).await?;

    node.set_password(SECOND_LOGIN, false).await?;
    let mut second = wait_until("the new password to apply", async || {
        let mut second: A = node.connect(SECOND_LOGIN).await?;
        second.publish(JOBS, PLAIN).await.map(|()| second)
    })
    .await?;

    first.ack(job).await?;
    first.receive(JOBS).await?;
    first.publish(JOBS, PLAIN).await?;
    first.receive(JOBS).await?;

    let third = Login { password: "the-third-password", ..APP };
    node.set_password(third, true).await?;

    ensure!(first.receive(JOBS).await.is_err());
    ensure!(second.publish(JOBS, PLAIN).await.is_err());
    node.connect::<A>(third).await?.publish(JOBS, PLAIN).await
}

pub async fn revoked_permission_stops_an_open_client<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let mut publisher: A = node.connect(APP).await?;
    let mut consumer: A = node.connect(APP).await?;
    publisher.publish(JOBS, PLAIN).await?;
    let _held = consumer.receive(JOBS).await?;

    node.permit("^nothing$").await?;

    ensure!(consumer.receive(JOBS).await.is_err());
    ensure!(publisher.publish(JOBS, PLAIN).await.is_err());
    ensure!(node.counters(JOBS).await?.routed == 1);
    Ok(())
}

pub async fn topic_permission_restricts_the_routing_keys_of_an_open_client<A: Adapter>(
    node: &mut Fixture,
) -> Result<()> {
    let restrict = async |write: &str| {
        let permissions = [JOBS, "amq.topic"]
            .map(|exchange| json!({ "user": "app", "vhost": "shop", "exchange": exchange, "write": write, "read": ".*" }));
        node.import(json!({ "topic_permissions": permissions })).await
    };

    restrict("^($|{username})").await?;
    let mut app: A = node.connect(APP).await?;
    app.publish(JOBS, PLAIN).await?;

    restrict("^other").await?;
    wait_until("the publisher to be refused", async || {
        app.publish(JOBS, PLAIN).await.err().context("it was accepted")
    })
    .await?;
    node.expect_log("audit", json!({ "user": "app", "act": "publish", "reason": "PERMISSION_DENIED" })).await
}

pub async fn only_an_impersonator_publishes_as_another_user<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let as_app = Outgoing { user_id: Some("app"), ..PLAIN };
    let mut app: A = node.connect(APP).await?;

    app.publish(JOBS, as_app).await?;
    ensure!(app.publish(JOBS, Outgoing { user_id: Some("admin"), ..PLAIN }).await.is_err());
    node.connect::<A>(Login { user: "shovel", ..APP }).await?.publish(JOBS, as_app).await?;

    ensure!(node.counters(JOBS).await?.routed == 2);
    node.expect_log("audit", json!({ "user": "app", "act": "impersonate", "on": "shop/app.jobs" })).await
}

pub async fn refusal_hides_a_name_that_the_user_may_not_see<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.add_full_queue("payroll").await?;

    let error = node
        .connect::<A>(APP)
        .await?
        .commit(None, JOBS)
        .await
        .err()
        .context("the commit must fail")?
        .to_string();

    ensure!(error.contains("backlog") && !error.contains("payroll"), "{error}");
    Ok(())
}

pub async fn rate_quota_slows_a_publisher_down<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.set_quota(v1::Quota { messages_per_second: Some(2), ..Default::default() }).await?;
    let mut app: A = node.connect(APP).await?;

    let started_at = Instant::now();
    for _ in 0..8 {
        app.publish(JOBS, PLAIN).await?;
    }

    ensure!(started_at.elapsed() >= Duration::from_secs(2), "{:?}", started_at.elapsed());
    Ok(())
}

pub async fn stream_quota_counts_publishers_and_consumers<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.set_quota(v1::Quota { streams_max: Some(2), ..Default::default() }).await?;
    let mut first: A = node.connect(APP).await?;
    first.publish(JOBS, PLAIN).await?;
    let held = first.receive(JOBS).await?;

    node.expect_put_off(Reason::QuotaExceeded, node.publish_once::<A>()).await?;

    drop((held, first));
    wait_until("room for a publisher", async || node.publish_once::<A>().await).await
}

pub async fn connection_limit_of_a_vhost_holds<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.import(json!({ "vhosts": [{ "name": "shop", "limits": { "max-connections": 1 } }] })).await?;
    let mut first: A = node.connect(APP).await?;
    first.publish(JOBS, PLAIN).await?;

    node.expect_put_off(Reason::QuotaExceeded, node.publish_once::<A>()).await?;

    drop(first);
    wait_until("room for a connection", async || node.publish_once::<A>().await).await
}

pub async fn queue_limit_of_a_vhost_holds<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.import(json!({ "vhosts": [{ "name": "shop", "limits": { "max-queues": 4 } }] })).await?;
    let mut app: A = node.connect(APP).await?;

    app.create_queue("app.fourth").await?;
    app.create_queue("app.fourth").await.context("an existing queue needs no room")?;
    ensure!(
        app.create_queue("app.fifth").await.is_err_and(|error| error.to_string().contains("queue limit"))
    );

    let mut app: A = node.connect(APP).await?;
    app.delete_queue("app.fourth").await?;
    app.create_queue("app.fifth").await
}

pub async fn shortage_stops_publishers_but_lets_a_worker_drain<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.add_job().await?;
    node.restart_with_disk_limit(140).await?;

    node.expect_put_off(Reason::DiskLow, node.connect::<A>(APP).await?.commit(None, RESULTS)).await?;
    node.expect_put_off(Reason::DiskLow, node.publish_once::<A>()).await?;

    let mut worker: A = node.connect(APP).await?;
    let job = worker.receive(JOBS).await?;
    worker.commit(Some(job), RESULTS).await?;

    let jobs = node.counters(JOBS).await?;
    ensure!(jobs.routed == 1 && jobs.acked == 1 && node.counters(RESULTS).await?.routed == 1);
    Ok(())
}

pub async fn critical_shortage_also_stops_transactions<A: Adapter>(node: &mut Fixture) -> Result<()> {
    node.add_job().await?;
    node.restart_with_disk_limit(1_000).await?;

    let mut worker: A = node.connect(APP).await?;
    let job = worker.receive(JOBS).await?;
    node.expect_put_off(Reason::DiskLow, worker.commit(Some(job), RESULTS)).await?;

    ensure!(node.counters(RESULTS).await?.routed == 0);
    Ok(())
}

pub async fn errors_are_logged_at_a_limited_rate<A: Adapter>(node: &mut Fixture) -> Result<()> {
    let started_at = Instant::now();
    for _ in 0..60 {
        ensure!(node.connect::<A>(APP).await?.receive("app.missing").await.is_err());
    }
    ensure!(
        node.connect::<A>(Login { name: "quiet", user: "shovel", ..APP })
            .await?
            .publish("app.typo", PLAIN)
            .await
            .is_err()
    );

    // The noisy client does not hide the error of the quiet one.
    node.expect_log("client", json!({ "name": "quiet", "user": "shovel", "reason": "TOPIC_NOT_FOUND" }))
        .await?;

    let lines = node.log_lines("client", &json!({ "name": APP.name, "user": "app" }));
    let first = lines.first().context("no error was logged")?;
    ensure!(
        first["error"].to_string().contains("app.missing")
            && first["remote"].to_string().contains("127.0.0.1:"),
        "{first}"
    );
    ensure!(
        lines.len() < 60 && lines.len() as u64 <= 5 * (started_at.elapsed().as_secs() + 2),
        "{} lines",
        lines.len()
    );
    Ok(())
}
