//! The client of the floor, a minimal replicated log that serves as a baseline.
//!
//! The client sends each message as a length-prefixed frame. The leader replies with the total number of messages that
//! it has confirmed on this connection.

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use futures::future::{MapErr, TryFutureExt};
use parking_lot::Mutex;
use quorate_bench::{Consumer, DeliveredMessage, Layout, Producer, Target};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

const CLOSED: &str = "the floor closed the connection";
const NO_CONSUMERS: &str = "the floor has no consumers";

/// A floor cluster, identified by the address of its leader.
#[derive(Clone, Debug)]
pub(crate) struct Floor {
    address: String,
}

impl Floor {
    /// Creates a target from the addresses of the processes, of which the first is the leader.
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self { address: addresses.into_iter().next().unwrap_or_default() }
    }
}

impl Target for Floor {
    type Error = anyhow::Error;
    type Producer = FloorProducer;
    type Consumer = NoConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<()> {
        if layout.queues > 0 { Err(anyhow!(NO_CONSUMERS)) } else { Ok(()) }
    }

    async fn producer(&self, _index: u32, window: u32) -> Result<FloorProducer> {
        let stream = TcpStream::connect(&self.address).await.context("the connection to the floor failed")?;
        stream.set_nodelay(true)?;
        let (input, output) = stream.into_split();
        let shared = Arc::new(Shared::default());
        tokio::spawn(write_frames(output, Arc::clone(&shared)));
        tokio::spawn(read_confirms(input, Arc::clone(&shared)));
        Ok(FloorProducer { shared, window: Arc::new(Semaphore::new(window as usize)) })
    }

    async fn consumer(&self, _: &str, _: u32, _: u32) -> Result<NoConsumer> {
        bail!(NO_CONSUMERS)
    }

    async fn remove(&self, _layout: &Layout) -> Result<()> {
        Ok(())
    }
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    wake_writer: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// Frames that have not been written to the connection yet.
    bytes: BytesMut,
    /// For each unconfirmed message, oldest first: the sender that resolves its `Confirm`, and its permit from
    /// `FloorProducer::window`, which limits the number of unconfirmed messages.
    unconfirmed: VecDeque<(oneshot::Sender<()>, OwnedSemaphorePermit)>,
    closed: bool,
}

impl Shared {
    /// Marks the connection as closed and fails all pending confirms.
    fn close(&self) {
        let mut queue = self.queue.lock();
        queue.closed = true;
        queue.unconfirmed.clear();
    }
}

/// A connection to the floor.
#[derive(Debug)]
pub(crate) struct FloorProducer {
    shared: Arc<Shared>,
    window: Arc<Semaphore>,
}

impl Drop for FloorProducer {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake_writer.notify_one();
    }
}

impl Producer for FloorProducer {
    type Error = anyhow::Error;
    type Confirm = Confirm;

    async fn send(&mut self, _topic: &str, _routing_key: &str, payload: Bytes) -> Result<Confirm> {
        let permit = Arc::clone(&self.window).acquire_owned().await?;
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.shared.queue.lock();
        ensure!(!queue.closed, CLOSED);
        queue.bytes.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
        queue.bytes.extend_from_slice(&payload);
        queue.unconfirmed.push_back((sender, permit));
        drop(queue);
        self.shared.wake_writer.notify_one();
        Ok(receiver.map_err(|_| anyhow!(CLOSED)))
    }
}

/// Resolves when the leader and one of its two followers have synced the message to disk.
type Confirm = MapErr<oneshot::Receiver<()>, fn(oneshot::error::RecvError) -> anyhow::Error>;

async fn write_frames(mut output: OwnedWriteHalf, shared: Arc<Shared>) {
    loop {
        let wake_writer = shared.wake_writer.notified();
        let (bytes, closed) = {
            let mut queue = shared.queue.lock();
            (queue.bytes.split(), queue.closed && queue.unconfirmed.is_empty())
        };
        if bytes.is_empty() {
            if closed {
                return;
            }
            wake_writer.await;
        } else if output.write_all(&bytes).await.is_err() {
            return shared.close();
        }
    }
}

async fn read_confirms(mut input: OwnedReadHalf, shared: Arc<Shared>) {
    let mut confirmed_total = 0;
    while let Ok(count) = input.read_u64_le().await {
        let newly_confirmed = usize::try_from(count.saturating_sub(confirmed_total)).unwrap_or(usize::MAX);
        confirmed_total = count;
        let confirmed: Vec<_> = {
            let mut queue = shared.queue.lock();
            let newly_confirmed = newly_confirmed.min(queue.unconfirmed.len());
            queue.unconfirmed.drain(..newly_confirmed).collect()
        };
        for (sender, permit) in confirmed {
            // The caller may have dropped its `Confirm`.
            let _ = sender.send(());
            drop(permit);
        }
        shared.wake_writer.notify_one();
    }
    shared.close();
    shared.wake_writer.notify_one();
}

/// An uninhabited type, because the floor does not support consumers.
#[derive(Debug)]
pub(crate) enum NoConsumer {}

impl Consumer for NoConsumer {
    type Error = anyhow::Error;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>> {
        match *self {}
    }

    async fn close(self) {
        match self {}
    }
}
