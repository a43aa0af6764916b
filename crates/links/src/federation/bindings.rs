//! Copies the bindings of a federated exchange to its upstream, so that only wanted messages cross the network.
//!
//! The copies bind the upstream's exchange to a *collector*: an internal fanout exchange in front of the link's queue.
//!
//! AMQP cannot list bindings, so a new connection does not know which copies have become obsolete. It replaces the collector,
//! which deletes them all. A second collector routes the messages in that time. A queue receives a message only once, even if both
//! collectors match it.

use super::NAME_PREFIX;
use super::exchange::FederatedExchange;
use crate::context::LinkContext;
use crate::shovel::peer::{NOT_FOUND, Peer, QueueCounts};
use crate::shovel::problem::Problem;
use quorate_amqp::codec::method::{
    ChannelOpen, ExchangeBind, ExchangeDeclare, ExchangeDelete, ExchangeUnbind, QueueBind, QueueDeclare,
};
use quorate_amqp::codec::{Method, TableBuilder};
use quorate_machine::TopicView;
use quorate_topology::{Arguments, Binding};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The shortest time between two looks at the local bindings, so that a busy virtual host does not wake the link for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often everything is declared again. An upstream does not report that the link's queue, or its own exchange, was deleted.
const REPAIR_INTERVAL: Duration = Duration::from_secs(30);

/// Bindings are sent without waiting for each reply. This number of them is made within the time limit of one.
const BINDINGS_PER_REPLY: usize = 200;

/// The arguments of each binding, by its key and the text of these arguments.
type Bindings = BTreeMap<(String, String), Arguments>;

/// A connection to the upstream, and the bindings that exist there.
pub(super) struct BindingCopier<'a> {
    link: &'a FederatedExchange,
    context: &'a LinkContext,
    peer: Peer,
    collector: String,
    copied: Bindings,
}

impl<'a> BindingCopier<'a> {
    /// Declares the link's queue, and gives it exactly the current bindings.
    pub(super) async fn open(link: &'a FederatedExchange, context: &'a LinkContext) -> Result<Self, Problem> {
        let mut peer = Peer::connect(&link.shovel.source.uris, context).await?;

        // A former leader that still runs could otherwise delete the collector after this one has filled it.
        let lock = format!("{} lock", link.queue);
        peer.call(QueueDeclare { queue: lock.as_bytes(), exclusive: true, ..Default::default() }).await?;

        let collector = format!("{} A", link.queue);
        let substitute = format!("{} B", link.queue);
        let mut copier = Self { link, context, peer, collector: collector.clone(), copied: Bindings::new() };
        copier.copied = copier.read_local().filter(|_| !link.is_retiring).unwrap_or_default();

        for (next, previous) in [(&substitute, &collector), (&collector, &substitute)] {
            copier.fill(next).await?;
            copier.peer.call(ExchangeDelete { exchange: previous.as_bytes(), ..Default::default() }).await?;
        }
        Ok(copier)
    }

    /// Copies each change of the local bindings. Returns when the connection has failed.
    pub(super) async fn follow(&mut self) -> Problem {
        let Err(problem) = self.follow_until_failure().await;
        problem
    }

    pub(super) async fn count_queue(&mut self) -> Result<QueueCounts, Problem> {
        self.peer.count_queue(&self.link.queue).await
    }

    pub(super) async fn close(&mut self) {
        self.peer.close().await;
    }

    async fn follow_until_failure(&mut self) -> Result<Infallible, Problem> {
        let mut applied = self.context.term.applied();
        let mut repair_at = Instant::now() + REPAIR_INTERVAL;

        loop {
            applied.mark_unchanged();
            let started_at = Instant::now();
            let local = self.read_local();
            // Reading many bindings must take only a small part of the virtual host's time.
            let pause = CHECK_INTERVAL + 50 * started_at.elapsed();

            if let Some(local) = local {
                self.update(local).await?;
            }
            if repair_at <= Instant::now() {
                self.fill(&self.collector.clone()).await?;
                repair_at = Instant::now() + REPAIR_INTERVAL;
            }

            let changed = async {
                sleep(pause).await;
                applied.changed().await
            };
            tokio::select! {
                biased;
                input = self.peer.next() => return Err(input.err().unwrap_or(Problem::Flood)),
                () = sleep_until(repair_at) => {}
                _ = changed => {}
            }
        }
    }

    /// `None` if the exchange was deleted. The supervisor then deletes the link.
    fn read_local(&self) -> Option<Bindings> {
        self.context.term.read(|vhost| vhost.topic(&self.link.ends.name)).flatten().map(wanted_bindings)
    }

    async fn update(&mut self, local: Bindings) -> Result<(), Problem> {
        let source = self.link.ends.remote_name.as_bytes();
        let destination = self.collector.as_bytes();

        send_all(&mut self.peer, source, destination, Change::Bind, without(&local, &self.copied)).await?;
        send_all(&mut self.peer, source, destination, Change::Unbind, without(&self.copied, &local)).await?;

        self.copied = local;
        Ok(())
    }

    /// Declares whatever is missing between the upstream's exchange and the link's queue.
    async fn fill(&mut self, collector: &str) -> Result<(), Problem> {
        let FederatedExchange { ends, queue, queue_arguments, .. } = self.link;
        let source = ends.remote_name.as_bytes();
        let exchange = collector.as_bytes();
        let durable = ExchangeDeclare { durable: true, ..Default::default() };

        // As in RabbitMQ, a missing exchange is created like the local one.
        let arguments = TableBuilder::from_json(&ends.shape.arguments);
        let upstream = ExchangeDeclare {
            exchange: source,
            kind: ends.shape.kind.as_bytes(),
            durable: ends.shape.is_durable,
            auto_delete: ends.shape.is_auto_delete,
            arguments: arguments.table(),
            ..Default::default()
        };
        match self.peer.call(ExchangeDeclare { passive: true, ..upstream }).await.map(drop) {
            Err(problem) if problem.reply_code() == Some(NOT_FOUND) => {
                self.peer.call(ChannelOpen::default()).await?;
                self.peer.call(upstream).await?;
            }
            result => result?,
        }

        self.peer.ensure_queue(queue, queue_arguments).await?;
        self.peer
            .call(ExchangeDeclare { exchange, kind: b"fanout", auto_delete: true, internal: true, ..durable })
            .await?;
        self.peer.call(QueueBind { queue: queue.as_bytes(), exchange, ..Default::default() }).await?;

        send_all(&mut self.peer, source, exchange, Change::Bind, without(&self.copied, &Bindings::new()))
            .await
    }
}

#[derive(Clone, Copy)]
enum Change {
    Bind,
    Unbind,
}

fn without<'a>(bindings: &'a Bindings, others: &Bindings) -> Vec<(&'a str, &'a Arguments)> {
    let rest = bindings.iter().filter(|(binding, _)| !others.contains_key(*binding));
    rest.map(|((key, _), arguments)| (key.as_str(), arguments)).collect()
}

/// The reply to the last method of a batch confirms all of them.
async fn send_all(
    peer: &mut Peer,
    source: &[u8],
    destination: &[u8],
    change: Change,
    bindings: Vec<(&str, &Arguments)>,
) -> Result<(), Problem> {
    for (number, (key, arguments)) in (1_usize..).zip(&bindings) {
        let table = TableBuilder::from_json(arguments);
        let arguments = table.table();
        let routing_key = key.as_bytes();
        let no_wait = number < bindings.len() && !number.is_multiple_of(BINDINGS_PER_REPLY);

        let method: Method<'_> = match change {
            Change::Bind => {
                ExchangeBind { source, destination, routing_key, no_wait, arguments, ..Default::default() }
                    .into()
            }
            Change::Unbind => {
                ExchangeUnbind { source, destination, routing_key, no_wait, arguments, ..Default::default() }
                    .into()
            }
        };
        if no_wait {
            peer.send(method);
        } else {
            peer.call(method).await?;
        }
    }
    Ok(())
}

/// Leaves out the bindings of other brokers' links. A message makes only one hop, and two exchanges that federate each other would
/// keep each other's copies forever.
fn wanted_bindings(topic: TopicView) -> Bindings {
    let to_topics =
        topic.topic_bindings.iter().filter(|binding| !binding.to.as_str().starts_with(NAME_PREFIX));
    let selectors = topic
        .bindings
        .iter()
        .map(|binding| &binding.selector)
        .chain(to_topics.map(|binding| &binding.selector));

    selectors
        .map(|selector| {
            let arguments = Binding::arguments_of(selector);
            ((selector.filter.as_str().to_owned(), serde_json::json!(arguments).to_string()), arguments)
        })
        .collect()
}
