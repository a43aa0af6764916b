//! Checks that a publish follows the earlier acks of its channel.

use crate::harness::Cluster;
use crate::harness::amqp::{CHANNEL, PROPERTIES, Publisher, connect, exchange, next_delivery, queue};
use anyhow::{Result, ensure};
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::{BasicPublish, QueueDeclare};
use quorate_amqp::codec::{TableBuilder, Value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_that_acks_and_publishes_to_its_full_queue_evicts_nothing() -> Result<()> {
    const LIMIT: u16 = 10;

    let cluster = Cluster::start(1).await?;
    let mut arguments = TableBuilder::default();
    arguments.push("x-max-length", Value::Integer(LIMIT.into()));

    for prefetch in [1, 20] {
        let name = format!("polls{prefetch}");
        let mut worker = connect(&cluster, 0, ConnectOptions::default()).await?;
        worker.call(CHANNEL, exchange(&name)).await?;
        worker.call(CHANNEL, QueueDeclare { arguments: arguments.table(), ..queue(&name) }).await?;
        worker.bind_queue(CHANNEL, &name, &name, "#").await?;
        worker.set_prefetch(CHANNEL, prefetch).await?;
        worker.consume(CHANNEL, &name).await?;

        let mut publisher = Publisher::new(connect(&cluster, 0, ConnectOptions::default()).await?).await?;
        publisher.send(&name, 0..u64::from(prefetch + LIMIT)).await?;
        publisher.wait_for_confirms().await?;

        let again = BasicPublish { exchange: name.as_bytes(), ..Default::default() };
        for _ in 0..10 {
            let mut jobs = Vec::new();
            for _ in 0..prefetch {
                jobs.push(next_delivery(&mut worker).await?);
            }
            for job in jobs {
                worker.ack(&job);
                worker.publish(CHANNEL, again, PROPERTIES, &job.message.body);
            }
            worker.flush().await?;

            let counters = cluster.counters(&name).await?;
            ensure!(counters.dropped == 0, "{counters:?}");
        }
    }
    cluster.finish().await
}
