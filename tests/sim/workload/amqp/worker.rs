//! An AMQP worker: it acks each job and publishes a result in one transaction.
//!
//! After a lost `tx.commit-ok` it publishes nothing again. If the commit was not applied, the jobs are redelivered.

use super::connection::{CHANNEL, Connection, Interruption};
use super::{DELAY, JOBS, NO_PROPERTIES, RECOVERY_PREFETCH, RESULTS};
use crate::oracle::ChannelHistory;
use crate::rng::Rng;
use crate::workload::{Phase, Shared};
use quorate_amqp::client::{Delivery, Event};
use quorate_amqp::codec::method::{BasicPublish, QueueDeclare, TxCommit, TxRollback, TxSelect};
use quorate_amqp::codec::{TableBuilder, Value};
use quorate_types::simulation::reached;
use std::rc::Rc;
use tokio::time::Instant;

/// The time to live in the delay queue.
const DELAY_MS: i64 = 150;

/// The length limit of the delay queue. It is so low that some messages overflow before they expire.
const DELAYED_MAX: i64 = 5;

pub(super) async fn run(shared: Rc<Shared>, mut rng: Rng) {
    loop {
        Connection::run(&shared, "worker", &mut rng, async |connection, rng| {
            work(&shared, connection, rng).await
        })
        .await;
    }
}

async fn work(shared: &Shared, connection: &mut Connection, rng: &mut Rng) -> Result<(), Interruption> {
    // The default exchange drops a result if its queue does not exist yet.
    connection.set_up(shared, RESULTS).await?;
    declare_delay_queue(connection).await?;
    connection.set_up(shared, JOBS).await?;
    connection.call(TxSelect {}).await?;

    let prefetch = rng.pick(&[20, RECOVERY_PREFETCH]).unwrap_or(RECOVERY_PREFETCH);
    connection.request(async |client| client.set_prefetch(CHANNEL, prefetch).await).await?;
    connection.request(async |client| client.consume(CHANNEL, JOBS.name).await).await?;

    let mut history = ChannelHistory::default();
    loop {
        let mut jobs = Vec::new();
        let deadline = Instant::now() + rng.ms(5, 100);
        while let Some(event) = connection.next_event(deadline).await? {
            let Event::Delivery(job) = event else {
                return Err(Interruption::Misbehaved(format!("a worker received {event:?}")));
            };

            shared.oracle.borrow_mut().record_queue_delivery(JOBS, &mut history, &(&job).into());
            jobs.push(job);
        }

        if jobs.is_empty() {
            continue;
        }

        if shared.phase.get() == Phase::Faults && rng.percent(10) {
            process(connection, &jobs);
            connection.call(TxRollback {}).await?;
            reached("AMQP transaction rolled back");
        }

        process(connection, &jobs);
        connection.call(TxCommit {}).await.inspect_err(|_| reached("AMQP commit without a reply"))?;
        reached("AMQP transaction committed");
    }
}

async fn declare_delay_queue(connection: &mut Connection) -> Result<(), Interruption> {
    let mut arguments = TableBuilder::default();
    arguments
        .push("x-message-ttl", Value::Integer(DELAY_MS))
        .push("x-max-length", Value::Integer(DELAYED_MAX))
        .push("x-dead-letter-exchange", Value::String(b""))
        .push("x-dead-letter-routing-key", Value::String(RESULTS.name.as_bytes()));

    let (queue, arguments) = (DELAY.as_bytes(), arguments.table());
    connection.call(QueueDeclare { queue, durable: true, arguments, ..Default::default() }).await
}

/// Publishes the body of each job as its result, and acks the job. Every other result passes through the delay queue.
fn process(connection: &mut Connection, jobs: &[Delivery]) {
    for job in jobs {
        let queue = if job.tag.is_multiple_of(2) { DELAY } else { RESULTS.name };
        let method = BasicPublish { routing_key: queue.as_bytes(), ..Default::default() };

        connection.client.publish(CHANNEL, method, NO_PROPERTIES, &job.message.body);
        connection.client.ack(job);
    }
}
