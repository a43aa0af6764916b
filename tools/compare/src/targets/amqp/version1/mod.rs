//! The target for AMQP 1.0. It declares the same exchanges and quorum queues as the target for 0-9-1, and through that target.

mod consumer;
mod publisher;

use super::{Amqp, AmqpProducer};
use anyhow::Result;
use consumer::Amqp10Consumer;
use publisher::Amqp10Publisher;
use quorate_amqp10::client::{Client, ConnectOptions};
use quorate_bench::{Layout, Target};
use tokio::net::TcpStream;

type Connection = Client<TcpStream>;

/// A cluster whose producers and consumers speak AMQP 1.0.
#[derive(Debug)]
pub(crate) struct Amqp10(pub(crate) Amqp);

impl Amqp10 {
    async fn connect(&self, index: u32) -> Result<Connection> {
        let options = ConnectOptions { virtual_host: &self.0.virtual_host, ..ConnectOptions::default() };

        Ok(Client::connect(self.0.socket(index).await?, options).await?)
    }
}

impl Target for Amqp10 {
    type Error = anyhow::Error;
    type Producer = AmqpProducer;
    type Consumer = Amqp10Consumer;

    async fn prepare(&self, layout: &Layout) -> Result<()> {
        self.0.prepare(layout).await
    }

    async fn producer(&self, index: u32, window: u32) -> Result<AmqpProducer> {
        let publisher = Amqp10Publisher::new(self.connect(index).await?).await?;

        Ok(AmqpProducer::start(publisher, window))
    }

    async fn consumer(&self, queue: &str, index: u32, credit: u32) -> Result<Amqp10Consumer> {
        Amqp10Consumer::new(self.connect(index).await?, queue, credit).await
    }

    async fn remove(&self, layout: &Layout) -> Result<()> {
        self.0.remove(layout).await
    }
}
