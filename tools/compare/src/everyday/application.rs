//! The client that performs an [`Operation`].

use super::Operation;
use crate::targets::{Amqp, CHANNEL, Connection};
use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use quorate_amqp::client::{Delivery, Event};
use quorate_amqp::codec::method::{BasicConsume, BasicPublish, ConfirmSelect, QueueDeclare, QueueDelete};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The messages in all backlogs together, and their size. At 200 MB, no broker keeps them in its own memory.
const BACKLOG_MESSAGES: usize = 50_000;
const BACKLOG_MESSAGE_BYTES: usize = 4 << 10;

/// Keeps the output buffer small while a backlog is published.
const WINDOW: usize = 1_000;

/// The size of the messages in the other benchmarks.
const SMALL_BYTES: usize = 256;

/// A common setting of workers.
const PREFETCH: u16 = 100;

const PRIORITY_MAX: u8 = 9;
const TRICKLE_PAUSE: Duration = Duration::from_millis(50);

/// The time in which the nodes finish their work for the preparation.
const SETTLE_TIME: Duration = Duration::from_secs(2);

const DIRECT_REPLY_TO: &[u8] = b"amq.rabbitmq.reply-to";

/// A publisher and a worker, both on the node that leads their queues.
pub(super) struct Application {
    target: Amqp,
    operation: Operation,
    publisher: Connection,
    worker: Connection,
    /// The worker uses only the first.
    queues: Vec<String>,
    /// The messages left in the first queue, if it has a backlog.
    backlog: Option<usize>,
}

impl Application {
    pub(super) async fn prepare(target: Amqp, operation: Operation) -> Result<Self> {
        let queue_count = if operation == Operation::OneOfManyBacklogs { 20 } else { 1 };
        let queues = Vec::from_iter((0..queue_count).map(|number| format!("{operation:?}-{number}")));
        let mut publisher = target.connect(0).await?;
        let mut worker = target.connect(0).await?;
        for queue in &queues {
            declare(&mut publisher, queue, operation).await?;
        }

        let mut backlog = None;
        match operation {
            Operation::PlainBacklog | Operation::OneOfManyBacklogs | Operation::PriorityBacklog => {
                fill(&mut publisher, &queues, operation).await?;
                backlog = Some(BACKLOG_MESSAGES / queue_count);
            }
            Operation::RequestAndReply => {
                publisher
                    .call(
                        CHANNEL,
                        BasicConsume { queue: DIRECT_REPLY_TO, no_ack: true, ..Default::default() },
                    )
                    .await?;
            }
            _ => {}
        }
        sleep(SETTLE_TIME).await;

        if !matches!(operation, Operation::PollEmptyQueue | Operation::ConnectionForEachMessage) {
            worker.set_prefetch(CHANNEL, PREFETCH).await?;
            worker.consume(CHANNEL, &queues[0]).await?;
        }
        Ok(Self { target, operation, publisher, worker, queues, backlog })
    }

    pub(super) fn has_work(&self) -> bool {
        self.backlog != Some(0)
    }

    /// Returns the time of the operation, without the pause before it.
    pub(super) async fn run_once(&mut self) -> Result<Duration> {
        if self.operation == Operation::Trickle {
            sleep(TRICKLE_PAUSE).await;
        }
        let started_at = Instant::now();

        match self.operation {
            Operation::Trickle => self.pass(&[SMALL_BYTES]).await?,
            Operation::PollEmptyQueue => ensure!(self.worker.get(CHANNEL, &self.queues[0]).await?.is_none()),
            Operation::RequestAndReply => self.request_and_reply().await?,
            Operation::TemporaryQueue => self.use_temporary_queue().await?,
            Operation::ConnectionForEachMessage => self.connect_and_publish().await?,
            Operation::MixedSizes => self.pass(&Vec::from_iter((0..100).map(mixed_size))).await?,
            Operation::PlainBacklog | Operation::OneOfManyBacklogs | Operation::PriorityBacklog => {
                self.work().await?;
                self.backlog = self.backlog.map(|count| count - 1);
            }
        }
        Ok(started_at.elapsed())
    }

    pub(super) async fn close(mut self) -> Result<()> {
        self.worker.close().await?;
        for queue in &self.queues {
            delete(&mut self.publisher, queue).await?;
        }
        Ok(self.publisher.close().await?)
    }

    /// Passes messages of these sizes from the publisher to the worker.
    async fn pass(&mut self, sizes: &[usize]) -> Result<()> {
        for &bytes in sizes {
            publish(&mut self.publisher, self.queues[0].as_bytes(), bytes, &Properties::default());
        }
        self.publisher.flush().await?;

        for _ in sizes {
            self.work().await?;
        }
        Ok(())
    }

    async fn work(&mut self) -> Result<()> {
        let delivery = receive(&mut self.worker).await?;

        self.worker.ack(&delivery);
        Ok(self.worker.flush().await?)
    }

    async fn request_and_reply(&mut self) -> Result<()> {
        let properties = Properties { reply_to: Some(DIRECT_REPLY_TO), ..Default::default() };
        publish(&mut self.publisher, self.queues[0].as_bytes(), SMALL_BYTES, &properties);
        self.publisher.flush().await?;

        let request = receive(&mut self.worker).await?;
        let address = Properties::decode(&request.message.properties)?
            .reply_to
            .context("the request has no reply address")?;
        publish(&mut self.worker, address, SMALL_BYTES, &Properties::default());
        self.worker.ack(&request);
        self.worker.flush().await?;

        receive(&mut self.publisher).await.map(drop)
    }

    async fn use_temporary_queue(&mut self) -> Result<()> {
        let queue = self
            .worker
            .declare_queue(CHANNEL, QueueDeclare { exclusive: true, ..Default::default() })
            .await?
            .name;

        self.worker.bind_queue(CHANNEL, &queue, "amq.topic", &queue).await?;
        delete(&mut self.worker, &queue).await
    }

    async fn connect_and_publish(&self) -> Result<()> {
        let mut connection = self.target.connect(0).await?;
        connection.call(CHANNEL, ConfirmSelect::default()).await?;
        declare(&mut connection, &self.queues[0], self.operation).await?;

        publish(&mut connection, self.queues[0].as_bytes(), SMALL_BYTES, &Properties::default());
        wait_for_confirm(&mut connection, 1).await?;
        Ok(connection.close().await?)
    }
}

/// Of 100 messages, one has 1 MB and nine have 10 kB.
fn mixed_size(number: usize) -> usize {
    match number {
        50 => 1_000_000,
        _ if number.is_multiple_of(10) => 10_000,
        _ => 100,
    }
}

async fn fill(connection: &mut Connection, queues: &[String], operation: Operation) -> Result<()> {
    let mut priorities = (0..=PRIORITY_MAX).cycle();
    connection.call(CHANNEL, ConfirmSelect::default()).await?;

    for (tag, queue) in (1..=BACKLOG_MESSAGES).zip(queues.iter().cycle()) {
        let priority = priorities.next().filter(|_| operation == Operation::PriorityBacklog);
        publish(
            connection,
            queue.as_bytes(),
            BACKLOG_MESSAGE_BYTES,
            &Properties { priority, ..Default::default() },
        );

        if tag.is_multiple_of(WINDOW) {
            wait_for_confirm(connection, tag as u64).await?;
        }
    }
    Ok(())
}

async fn declare(connection: &mut Connection, queue: &str, operation: Operation) -> Result<()> {
    let mut arguments = TableBuilder::default();
    if operation == Operation::PriorityBacklog {
        arguments.push("x-max-priority", Value::Integer(PRIORITY_MAX.into()));
    } else {
        arguments.push("x-queue-type", Value::String(b"quorum"));
    }

    let declare = QueueDeclare {
        queue: queue.as_bytes(),
        durable: true,
        arguments: arguments.table(),
        ..Default::default()
    };
    Ok(connection.call(CHANNEL, declare).await?)
}

async fn delete(connection: &mut Connection, queue: &str) -> Result<()> {
    Ok(connection.call(CHANNEL, QueueDelete { queue: queue.as_bytes(), ..Default::default() }).await?)
}

fn publish(connection: &mut Connection, queue: &[u8], bytes: usize, properties: &Properties<'_>) {
    let mut encoded = BytesMut::new();
    Properties { delivery_mode: Some(Properties::PERSISTENT), ..*properties }.encode(&mut encoded);

    connection.publish(
        CHANNEL,
        BasicPublish { routing_key: queue, ..Default::default() },
        &encoded,
        &vec![1; bytes].into(),
    );
}

async fn receive(connection: &mut Connection) -> Result<Delivery> {
    loop {
        if let Event::Delivery(delivery) = connection.next_event().await? {
            return Ok(delivery);
        }
    }
}

async fn wait_for_confirm(connection: &mut Connection, tag: u64) -> Result<()> {
    loop {
        if let Event::Confirm(confirm) = connection.next_event().await? {
            ensure!(confirm.is_ack, "the broker refused a message");
            if confirm.tag == tag {
                return Ok(());
            }
        }
    }
}
