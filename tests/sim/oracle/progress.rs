//! Invariant: while one node is sick, the clients of the other nodes make progress within fixed times.
//!
//! An AMQP client on the sick node holds a message and an exclusive queue. Clients of a healthy node must get confirms again, must
//! not lose new messages to it, and must inherit both the message and the queue. A node that is only slow may keep both, if it still
//! serves its own clients.

use crate::faults::Sickness;
use crate::net::{self, TracedStream};
use crate::plan::AMQP_PORT;
use crate::trace;
use bytes::Bytes;
use futures::future::try_join3;
use quorate_amqp::client::{Client, ClientError, ConnectOptions, Event};
use quorate_amqp::codec::method::{BasicPublish, ConfirmSelect, QueueDeclare};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// Confirms must be prompt again after this time.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(5);
/// A node that is silent gets no new messages after this time.
const SUSPENSION_TIME_MAX: Duration = Duration::from_secs(2);
/// This many confirms in a row must arrive within [`PROMPT_TIME`]. A slow disk hardly achieves that by chance.
const PROMPT_MESSAGES: usize = 6;
const PROMPT_TIME: Duration = Duration::from_millis(800);

const CHANNEL: u16 = 1;
const HELD: &str = "progress-held";
const SHARED: &str = "progress-shared";
const LOCAL: &str = "progress-local";
const EXCLUSIVE: &str = "progress-exclusive";

type Connection = Client<TracedStream>;

/// The clients of one check.
pub(crate) struct ProgressCheck {
    pub(crate) sickness: Sickness,
    pub(crate) sick_host: String,
    pub(crate) healthy_host: String,
    /// Set when the sickness must be injected.
    pub(crate) is_prepared: Rc<Cell<bool>>,
}

impl ProgressCheck {
    /// Describes the first promise that the cluster breaks.
    pub(crate) async fn run(self) -> Result<(), String> {
        let mut holder = reconnecting(&self.sick_host, prepare).await?;
        self.is_prepared.set(true);
        let failed_at = Instant::now();

        let closed = Cell::new(false);
        let watch_holder = async {
            while holder.next_event().await.is_ok() {}
            closed.set(true);
            std::future::pending().await
        };

        tokio::select! {
            biased;
            never = watch_holder => never,
            result = try_join3(self.publish(failed_at), self.inherit_message(failed_at), self.inherit_queue(failed_at, &closed)) => result.map(drop),
        }
    }

    async fn publish(&self, failed_at: Instant) -> Result<(), String> {
        let prompt = async |client: &mut Connection| loop {
            let started_at = Instant::now();
            publish(client, "nowhere", PROMPT_MESSAGES).await?;
            if started_at.elapsed() < PROMPT_TIME {
                return Ok(());
            }
        };
        self.require("confirms resume", failed_at + CONFIRM_TIME_MAX + PROMPT_TIME, prompt).await?;

        if matches!(self.sickness, Sickness::Killed | Sickness::Silent | Sickness::Mute) {
            sleep_until(failed_at + SUSPENSION_TIME_MAX).await;
            self.require(
                "new messages avoid the sick node",
                Instant::now() + 2 * PROMPT_TIME,
                receive_own_messages,
            )
            .await?;
        }
        Ok(())
    }

    async fn inherit_message(&self, failed_at: Instant) -> Result<(), String> {
        let deadline = failed_at + self.sickness.move_time_max();
        let moved = self
            .require("the unacked message moves", deadline, async |client| receive(client, HELD, 1).await);

        tokio::select! {
            biased;
            result = moved => result,
            Ok(_) = reconnecting(&self.sick_host, work_alone), if self.sickness.may_keep_clients() => Ok(()),
        }
    }

    async fn inherit_queue(&self, failed_at: Instant, is_holder_closed: &Cell<bool>) -> Result<(), String> {
        if self.sickness.may_keep_clients() {
            return Ok(());
        }
        let time_max = self.sickness.move_time_max();

        // A node that still answers has a right to its queue until it closes its client.
        if matches!(self.sickness, Sickness::Loses(_) | Sickness::HangingDisk) {
            while !is_holder_closed.get() && failed_at.elapsed() < time_max {
                sleep(Duration::from_millis(20)).await;
            }
        }
        self.require("the exclusive queue moves", failed_at + time_max, async |client| {
            declare(client, EXCLUSIVE).await
        })
        .await?;

        if is_holder_closed.get() {
            Ok(())
        } else {
            Err("two connections have the exclusive queue".to_owned())
        }
    }

    async fn require(
        &self,
        promise: &str,
        deadline: Instant,
        work: impl AsyncFn(&mut Connection) -> Result<(), ClientError>,
    ) -> Result<(), String> {
        let result = timeout_at(deadline, reconnecting(&self.healthy_host, work)).await;
        result.unwrap_or(Err("not in time".to_owned())).map_err(|why| format!("{promise}: {why}"))?;

        trace::line(format_args!("{promise}"));
        Ok(())
    }
}

/// Does `work` on a new connection, and again if the node closes that connection. A refusal is final, as for most applications.
async fn reconnecting(
    host: &str,
    work: impl AsyncFn(&mut Connection) -> Result<(), ClientError>,
) -> Result<Connection, String> {
    loop {
        let attempt = async {
            let options = ConnectOptions { heartbeat_s: 0, ..ConnectOptions::default() };
            let mut client = Client::connect(net::open(host, AMQP_PORT).await?, options).await?;
            client.open_channel(CHANNEL).await?;
            client.call(CHANNEL, ConfirmSelect::default()).await?;
            work(&mut client).await.map(|()| client)
        };

        match attempt.await {
            Err(ClientError::Io(_) | ClientError::ConnectionClosed(_)) => {
                sleep(Duration::from_millis(50)).await
            }
            result => return result.map_err(|error| error.to_string()),
        }
    }
}

async fn prepare(client: &mut Connection) -> Result<(), ClientError> {
    for queue in [HELD, SHARED, LOCAL, EXCLUSIVE] {
        declare(client, queue).await?;
    }

    client.consume(CHANNEL, SHARED).await?;
    publish(client, HELD, 1).await?;
    receive(client, HELD, 1).await
}

/// Shows that a node still serves its clients. The message is small, so that the node can forward it.
async fn work_alone(client: &mut Connection) -> Result<(), ClientError> {
    let method = BasicPublish { routing_key: LOCAL.as_bytes(), ..Default::default() };
    sleep(CONFIRM_TIME_MAX).await;

    client.publish(CHANNEL, method, &[0, 0], &Bytes::new());
    receive(client, LOCAL, 1).await
}

async fn receive_own_messages(client: &mut Connection) -> Result<(), ClientError> {
    publish(client, SHARED, 2).await?;
    receive(client, SHARED, 2).await
}

async fn declare(client: &mut Connection, name: &str) -> Result<(), ClientError> {
    let exclusive = name == EXCLUSIVE;
    client
        .call(
            CHANNEL,
            QueueDeclare { queue: name.as_bytes(), durable: !exclusive, exclusive, ..Default::default() },
        )
        .await
}

/// Waits for the confirm of each message before it sends the next.
async fn publish(client: &mut Connection, queue: &str, count: usize) -> Result<(), ClientError> {
    for _ in 0..count {
        let method = BasicPublish { routing_key: queue.as_bytes(), ..Default::default() };
        client.publish(CHANNEL, method, &[0, 0], &Bytes::from_static(&[7; 4_000]));
        while !matches!(client.next_event().await?, Event::Confirm(confirm) if confirm.is_ack) {}
    }
    Ok(())
}

async fn receive(client: &mut Connection, queue: &str, count: usize) -> Result<(), ClientError> {
    client.consume(CHANNEL, queue).await?;
    for _ in 0..count {
        while !matches!(client.next_event().await?, Event::Delivery(_)) {}
    }
    Ok(())
}
