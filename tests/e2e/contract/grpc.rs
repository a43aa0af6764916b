//! Runs the contract through the Rust client.

use super::fixture::Fixture;
use super::{Adapter, Login, Outgoing, PAYLOAD, encode};
use crate::harness::Node;
use anyhow::{Context, Result, ensure};
use quorate_amqp::codec::Properties;
use quorate_client::{Client, ClientOptions, Commit, Consumer, Credentials, Delivery, Message, Publisher};

super::contract!(Grpc);

struct Grpc {
    client: Client,
    publisher: Option<Publisher>,
    consumer: Option<Consumer>,
}

impl Grpc {
    fn publisher(&mut self) -> &Publisher {
        self.publisher.get_or_insert_with(|| self.client.publisher(Default::default()))
    }
}

impl Adapter for Grpc {
    type Delivery = Delivery;

    async fn connect(node: &Node, login: Login) -> Result<Self> {
        let options = ClientOptions {
            credentials: Some(Credentials::password(login.user, login.password)?),
            vhost: login.vhost.to_owned(),
            name: login.name.to_owned(),
            ..Default::default()
        };
        Ok(Self { client: Client::new(&[node.address()], options)?, publisher: None, consumer: None })
    }

    async fn publish(&mut self, topic: &str, outgoing: Outgoing) -> Result<()> {
        let mut message = Message::new(PAYLOAD);
        if let Some(trace) = outgoing.trace {
            message = message.trace(trace);
        }
        if let Some(user) = outgoing.user_id {
            message.amqp_properties =
                encode(Properties { user_id: Some(user.as_bytes()), ..Default::default() });
        }

        self.publisher().publish(topic, message).await?;
        Ok(())
    }

    async fn receive(&mut self, queue: &str) -> Result<Delivery> {
        let consumer = match &mut self.consumer {
            Some(consumer) => consumer,
            none => none.insert(self.client.consume(queue, Default::default()).await?),
        };
        Ok(consumer.next().await.context("the consumer has ended")??)
    }

    async fn ack(&mut self, delivery: Delivery) -> Result<()> {
        delivery.ack().await?;
        Ok(())
    }

    async fn commit(&mut self, delivery: Option<Delivery>, topic: &str) -> Result<()> {
        let commit = delivery.iter().fold(Commit::new(), Commit::ack).publish(topic, Message::new(PAYLOAD));
        self.publisher().send_commit(commit).await?.await?;
        Ok(())
    }

    async fn create_queue(&mut self, name: &str) -> Result<()> {
        Ok(self.client.create_queue(name, Default::default(), &[]).await?)
    }

    async fn delete_queue(&mut self, name: &str) -> Result<()> {
        Ok(self.client.delete_queue(name).await?)
    }
}

#[tokio::test]
async fn looking_for_a_missing_name_is_not_an_error() -> Result<()> {
    let node = Fixture::start().await?;

    ensure!(node.admin.describe_queue("missing").await.is_err());
    ensure!(node.admin.describe_topic("missing").await.is_err());

    ensure!(node.metric(r#"requests_refused_total{reason="QUEUE_NOT_FOUND"}"#).await? == 0);
    ensure!(node.metric(r#"requests_refused_total{reason="TOPIC_NOT_FOUND"}"#).await? == 0);
    node.finish().await
}
