//! Checks the four sides of the send window, each with small and with large messages. No consumer has a prefetch limit.
//!
//! A repair of one side has often broken another, so they share one table.

use crate::harness::amqp::{CHANNEL, Connection, Publisher, connect, exchange, next_delivery, queue};
use crate::harness::{Cluster, Run, WAIT_TIMEOUT, repeat_if_too_slow, wait_until};
use anyhow::{Result, ensure};
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::{BasicConsume, QueueDeclare};
use quorate_amqp::codec::{TableBuilder, Value};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The messages of one row of the table.
#[derive(Clone, Copy)]
struct Load {
    bytes: usize,
    /// The length of a backlog or a burst.
    count: u64,
    /// More than the buffers of a socket hold.
    beyond_socket: u64,
    /// The most unsent messages of a consumer that reads nothing, unless its queue overflows.
    unsent_max: u64,
    /// The time that a live consumer needs for a message.
    work: Duration,
}

const SMALL: Load =
    Load { bytes: 200, count: 20_000, beyond_socket: 6_000, unsent_max: 1_000, work: Duration::ZERO };
const LARGE: Load =
    Load { bytes: 200_000, count: 300, beyond_socket: 15, unsent_max: 64, work: Duration::from_millis(10) };

const SHORT_QUEUE: (&str, i64) = ("x-max-length", 100);
const EXPIRING_QUEUE: (&str, i64) = ("x-message-ttl", 1_000);

/// A node takes a consumer for a slow one when it has been behind for this long.
const BURST_TIME_MAX: Duration = Duration::from_secs(3);

macro_rules! table {
    ($($side:ident),* $(,)?) => {$(
        mod $side {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn with_small_messages() -> anyhow::Result<()> {
                super::$side(super::SMALL).await
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn with_large_messages() -> anyhow::Result<()> {
                super::$side(super::LARGE).await
            }
        }
    )*};
}

table! {
    hung_worker_leaves_the_backlog_to_others,
    slow_subscriber_stays_within_the_limits_of_its_queue,
    paused_subscriber_gets_no_further_leases,
    live_consumer_of_a_short_queue_gets_a_burst,
}

async fn hung_worker_leaves_the_backlog_to_others(load: Load) -> Result<()> {
    let mut site = Site::start(load).await?;
    site.declare("before", &[]).await?;
    site.declare("after", &[("x-max-length", 1_000_000)]).await?;

    let _hung_before = site.consume("before", Acks::Manual).await?;
    site.publish(load.count).await?;
    let _hung_after = site.consume("after", Acks::Manual).await?;

    for name in ["before", "after"] {
        site.wait_for_leases(name).await?;

        // This worker acks nothing either, so only its socket can make room for its next messages.
        let mut healthy = site.consume(name, Acks::Manual).await?;
        for _ in 0..load.count - load.beyond_socket - load.unsent_max {
            next_delivery(&mut healthy).await?;
        }
    }
    site.cluster.finish().await
}

async fn slow_subscriber_stays_within_the_limits_of_its_queue(load: Load) -> Result<()> {
    let mut site = Site::start(load).await?;
    site.declare("short", &[SHORT_QUEUE]).await?;
    site.declare("expiring", &[EXPIRING_QUEUE]).await?;

    // They read 1 MB in a second, which keeps their sockets moving.
    let mut readers = tokio::task::JoinSet::new();
    for name in ["short", "expiring"] {
        let mut subscriber = site.consume(name, Acks::None).await?;
        readers.spawn(async move {
            for _ in 0.. {
                for _ in 0..200_000 / load.bytes {
                    next_delivery(&mut subscriber).await?;
                }
                sleep(Duration::from_millis(200)).await;
            }
            anyhow::Ok(())
        });
    }

    site.publish(load.count).await?;
    wait_until("both queues to apply their limits", async || {
        site.publish(load.count / 3).await?;

        let (short, expiring) =
            (site.cluster.counters("short").await?, site.cluster.counters("expiring").await?);
        ensure!(short.dropped > 0 && expiring.expired > 0, "{short:?}, {expiring:?}");
        Ok(())
    })
    .await?;

    let short = site.cluster.counters("short").await?;
    ensure!(short.leased <= load.count * 8 / 5, "a burst has no bound: {short:?}");
    let expiring = site.cluster.counters("expiring").await?;
    ensure!(expiring.leased <= load.count / 4, "messages escape their time to live: {expiring:?}");

    readers.shutdown().await;
    site.cluster.finish().await
}

async fn paused_subscriber_gets_no_further_leases(load: Load) -> Result<()> {
    let mut site = Site::start(load).await?;
    site.declare("short", &[("x-max-length", 1)]).await?;
    site.declare("expiring", &[EXPIRING_QUEUE]).await?;
    let mut paused = site.consume("short", Acks::None).await?;
    let _also_paused = site.consume("expiring", Acks::None).await?;

    site.publish(load.beyond_socket).await?;
    wait_until("the node to notice the full socket", async || {
        sleep(Duration::from_millis(500)).await;
        site.publish(1).await?;
        ensure!(site.cluster.counters("short").await?.dropped > 0);
        Ok(())
    })
    .await?;

    let before = site.cluster.counters("short").await?;
    ensure!(before.leased <= load.beyond_socket + 20, "only the bound of a burst has stopped it: {before:?}");

    site.publish(load.count).await?;
    let after = site.cluster.counters("short").await?;
    let granted = after.leased + after.acked;
    ensure!(after.leased > 0, "it has lost its leases: {after:?}");
    ensure!(granted == before.leased + before.acked, "its leases have changed: {before:?}, {after:?}");

    let expiring = site.cluster.counters("expiring").await?;
    ensure!(expiring.leased <= load.unsent_max, "a thousand of them would not fit: {expiring:?}");

    // When it reads again, it gets what it has kept, and then the rest.
    for _ in 0..granted + after.ready {
        next_delivery(&mut paused).await?;
    }
    site.cluster.finish().await
}

async fn live_consumer_of_a_short_queue_gets_a_burst(load: Load) -> Result<()> {
    repeat_if_too_slow(async || {
        let mut site = Site::start(load).await?;
        site.declare("short", &[SHORT_QUEUE]).await?;
        let mut consumer = site.consume("short", Acks::Manual).await?;

        let consuming = tokio::spawn(async move {
            for _ in 0..load.count {
                let delivery = next_delivery(&mut consumer).await?;
                consumer.ack(&delivery);
                if !load.work.is_zero() {
                    sleep(load.work).await;
                }
            }
            anyhow::Ok(consumer)
        });

        let started_at = Instant::now();
        site.publish(load.count).await?;
        let is_slow = started_at.elapsed() >= BURST_TIME_MAX;

        let counters = site.cluster.counters("short").await?;
        if counters.dropped > 0 && is_slow {
            return Ok(Run::TooSlow);
        }
        ensure!(counters.dropped == 0, "{counters:?}");

        drop(timeout(WAIT_TIMEOUT, consuming).await???);
        site.cluster.finish().await?;
        Ok(Run::Checked)
    })
    .await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Acks {
    Manual,
    None,
}

/// A node whose queues all receive the messages of one publisher.
struct Site {
    cluster: Cluster,
    publisher: Publisher,
    load: Load,
}

impl Site {
    async fn start(load: Load) -> Result<Self> {
        let cluster = Cluster::start(1).await?;
        let mut publisher = Publisher::new(connect(&cluster, 0, ConnectOptions::default()).await?).await?;
        publisher.connection.call(CHANNEL, exchange("shop")).await?;

        Ok(Self { cluster, publisher, load })
    }

    async fn declare(&mut self, name: &str, arguments: &[(&str, i64)]) -> Result<()> {
        let mut table = TableBuilder::default();
        for (key, value) in arguments {
            table.push(key, Value::Integer(*value));
        }

        let connection = &mut self.publisher.connection;
        connection.call(CHANNEL, QueueDeclare { arguments: table.table(), ..queue(name) }).await?;
        Ok(connection.bind_queue(CHANNEL, name, "shop", "#").await?)
    }

    async fn consume(&self, name: &str, acks: Acks) -> Result<Connection> {
        let mut consumer = connect(&self.cluster, 0, ConnectOptions::default()).await?;
        let no_ack = acks == Acks::None;

        consumer.call(CHANNEL, BasicConsume { queue: name.as_bytes(), no_ack, ..Default::default() }).await?;
        Ok(consumer)
    }

    async fn publish(&mut self, count: u64) -> Result<()> {
        let body = bytes::Bytes::from(vec![0; self.load.bytes]);

        self.publisher.send_bodies("shop", (0..count).map(|_| body.clone())).await?;
        self.publisher.wait_for_confirms().await
    }

    async fn wait_for_leases(&self, name: &str) -> Result<()> {
        wait_until("the hung worker to hold messages", async || {
            ensure!(self.cluster.counters(name).await?.leased > 0);
            Ok(())
        })
        .await
    }
}
