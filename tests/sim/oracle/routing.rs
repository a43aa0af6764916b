//! RabbitMQ's routing and length limits as plain functions, with which the workload of random topologies is compared.

use std::collections::BTreeSet;

use quorate_amqp::codec::Value;

pub(crate) type HeaderList = Vec<(&'static str, Value<'static>)>;

/// Exchanges and queues are named by their indexes.
#[derive(Debug)]
pub(crate) struct Topology {
    pub(crate) exchanges: Vec<Exchange>,
    pub(crate) queues: Vec<Limit>,
    pub(crate) bindings: Vec<Binding>,
}

#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) kind: &'static str,
    pub(crate) alternate: Option<usize>,
}

/// The arguments `x-max-length` and `x-overflow`.
#[derive(Debug)]
pub(crate) struct Limit {
    pub(crate) length: u8,
    pub(crate) overflow: &'static str,
}

#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) from: usize,
    pub(crate) to: Destination,
    pub(crate) key: &'static str,
    pub(crate) headers: HeaderList,
    pub(crate) needs_all: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    Exchange(usize),
    Queue(usize),
}

/// A message for the first exchange.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) key: &'static str,
    pub(crate) headers: HeaderList,
}

/// The outcomes of the messages, which are numbered from 1.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) returned: Vec<u8>,
    pub(crate) nacked: Vec<u8>,
    /// For each queue, its messages and then its dead letters.
    pub(crate) queues: Vec<[Vec<u8>; 2]>,
}

impl Topology {
    /// The outcome of mandatory publishes while no queue has a consumer.
    pub(crate) fn outcome(&self, messages: &[Message]) -> Outcome {
        let mut outcome =
            Outcome { queues: vec![Default::default(); self.queues.len()], ..Outcome::default() };

        for (number, message) in (1..).zip(messages) {
            let queues = self.route(message);
            outcome.returned.extend(queues.is_empty().then_some(number));

            for index in queues {
                let [waiting, dead] = &mut outcome.queues[index];
                let Limit { length, overflow } = self.queues[index];

                waiting.push(number);
                if waiting.len() > length.into() && overflow == "drop-head" {
                    dead.push(waiting.remove(0));
                } else if waiting.len() > length.into() {
                    dead.extend(waiting.pop().filter(|_| overflow == "reject-publish-dlx"));
                    outcome.nacked.push(number);
                }
            }
        }

        outcome.nacked.dedup();
        outcome
    }

    /// The queues that a message reaches.
    fn route(&self, message: &Message) -> Vec<usize> {
        let mut reached = BTreeSet::new();
        let mut pending = vec![Destination::Exchange(0)];

        while let Some(next) = pending.pop() {
            if reached.insert(next)
                && let Destination::Exchange(index) = next
            {
                let Exchange { kind, alternate } = self.exchanges[index];
                let matching = self
                    .bindings
                    .iter()
                    .filter(|binding| binding.from == index && binding.matches(kind, message));

                pending
                    .extend(alternate.filter(|_| matching.clone().count() == 0).map(Destination::Exchange));
                pending.extend(matching.map(|binding| binding.to));
            }
        }
        (0..self.queues.len()).filter(|index| reached.contains(&Destination::Queue(*index))).collect()
    }
}

impl Binding {
    fn matches(&self, kind: &str, message: &Message) -> bool {
        match kind {
            "direct" => self.key == message.key,
            "topic" => {
                self.key == message.key
                    || self.key == "#"
                    || (self.key == "a.*" && message.key.starts_with("a."))
            }
            "headers" if self.needs_all => self.headers.iter().all(|header| message.headers.contains(header)),
            "headers" => self.headers.iter().any(|header| message.headers.contains(header)),
            _ => true,
        }
    }
}
