//! An AMQP client that declares random topologies, and checks the invariant `routing`.
//!
//! The queues, their order, the dead letters, the returns and the confirms must match [`Topology::outcome`], also across a failover.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use quorate_amqp::client::Event;
use quorate_amqp::codec::method::{
    BasicPublish, ConfirmSelect, ExchangeBind, ExchangeDeclare, QueueBind, QueueDeclare,
};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_types::simulation::reached;
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use super::connection::{CHANNEL, Connection, Interruption};
use crate::oracle::Violation;
use crate::oracle::routing::{Binding, Destination, Exchange, HeaderList, Limit, Message, Outcome, Topology};
use crate::rng::Rng;
use crate::workload::{Phase, Shared, now};

/// The indexes of the exchanges, and of the queues.
const INDEXES: [usize; 3] = [0, 1, 2];
const BINDINGS: usize = 9;
const MESSAGES: u8 = 12;

pub(super) async fn run(shared: Rc<Shared>, mut rng: Rng) {
    while shared.phase.get() != Phase::Draining {
        Connection::run(&shared, "client with random topologies", &mut rng, async |connection, rng| {
            let topology = random_topology(rng);
            let messages = Vec::from_iter(
                (0..MESSAGES)
                    .map(|_| Message { key: pick(rng, &["a", "a.b", "b"]), headers: random_headers(rng) }),
            );
            let expected = topology.outcome(&messages);

            let exchanges = INDEXES.map(|index| format!("amqp-random-{}-{index}", now().as_millis()));
            let queues = declare(connection, &topology, &exchanges).await?;
            let mut actual = publish(connection, &exchanges[0], &messages).await?;
            for ([queue, sink], [_, dead]) in queues.iter().zip(&expected.queues) {
                actual
                    .queues
                    .push([drain(connection, queue, 0).await?, drain(connection, sink, dead.len()).await?]);
            }

            reached("AMQP topology checked");
            if actual != expected {
                let detail =
                    format!("expected {expected:?}, but got {actual:?} from {topology:?} and {messages:?}");
                shared.oracle.borrow_mut().report(Violation::new("routing", detail));
            }
            Ok(())
        })
        .await;
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.index(choices.len())]
}

fn random_headers(rng: &mut Rng) -> HeaderList {
    let values = [None, Some(Value::Integer(1)), Some(Value::String(b"1"))];

    ["h", "k"].into_iter().filter_map(|name| Some((name, pick(rng, &values)?))).collect()
}

fn random_topology(rng: &mut Rng) -> Topology {
    let exchanges = INDEXES.map(|_| Exchange {
        kind: pick(rng, &["direct", "fanout", "topic", "headers"]),
        alternate: rng.percent(50).then(|| pick(rng, &INDEXES)),
    });
    let queues = INDEXES.map(|_| Limit {
        length: pick(rng, &[0, 3, MESSAGES, MESSAGES]),
        overflow: pick(rng, &["drop-head", "reject-publish", "reject-publish-dlx"]),
    });
    let bindings = (0..BINDINGS).map(|_| Binding {
        from: pick(rng, &INDEXES),
        to: pick(rng, &[Destination::Exchange, Destination::Queue, Destination::Queue])(pick(rng, &INDEXES)),
        key: pick(rng, &["a", "a.b", "b", "a.*", "#"]),
        headers: random_headers(rng),
        needs_all: rng.percent(50),
    });

    Topology { exchanges: exchanges.into(), queues: queues.into(), bindings: bindings.collect() }
}

fn table(pairs: &[(&str, Value<'_>)]) -> TableBuilder {
    let mut table = TableBuilder::default();
    for (name, value) in pairs {
        table.push(name, *value);
    }
    table
}

/// Returns the name of each queue, and of the queue for its dead letters.
async fn declare(
    connection: &mut Connection,
    topology: &Topology,
    exchanges: &[String],
) -> Result<Vec<[String; 2]>, Interruption> {
    for (Exchange { kind, alternate }, name) in topology.exchanges.iter().zip(exchanges) {
        let arguments = table(
            alternate
                .map(|index| ("alternate-exchange", Value::String(exchanges[index].as_bytes())))
                .as_slice(),
        );
        connection
            .call(ExchangeDeclare {
                exchange: name.as_bytes(),
                kind: kind.as_bytes(),
                arguments: arguments.table(),
                ..Default::default()
            })
            .await?;
    }

    let mut queues = Vec::new();
    for limit in &topology.queues {
        let sink = declare_queue(connection, table(&[])).await?;
        let arguments = table(&[
            ("x-max-length", Value::Integer(limit.length.into())),
            ("x-overflow", Value::String(limit.overflow.as_bytes())),
            ("x-dead-letter-exchange", Value::String(b"")),
            ("x-dead-letter-routing-key", Value::String(sink.as_bytes())),
        ]);
        queues.push([declare_queue(connection, arguments).await?, sink]);
    }

    for binding in &topology.bindings {
        let mut headers = table(&binding.headers);
        headers.push("x-match", Value::String(if binding.needs_all { b"all" } else { b"any" }));
        let source = exchanges[binding.from].as_bytes();
        let routing_key = binding.key.as_bytes();
        let arguments = headers.table();

        match binding.to {
            Destination::Exchange(index) => {
                let destination = exchanges[index].as_bytes();
                connection
                    .call(ExchangeBind { destination, source, routing_key, arguments, ..Default::default() })
                    .await?;
            }
            Destination::Queue(index) => {
                let queue = queues[index][0].as_bytes();
                connection
                    .call(QueueBind { queue, exchange: source, routing_key, arguments, ..Default::default() })
                    .await?;
            }
        }
    }
    Ok(queues)
}

async fn declare_queue(connection: &mut Connection, arguments: TableBuilder) -> Result<String, Interruption> {
    let method = QueueDeclare { exclusive: true, arguments: arguments.table(), ..Default::default() };

    Ok(connection.request(async |client| client.declare_queue(CHANNEL, method).await).await?.name)
}

/// Publishes one burst, and collects its returns and nacks.
async fn publish(
    connection: &mut Connection,
    exchange: &str,
    messages: &[Message],
) -> Result<Outcome, Interruption> {
    connection.call(ConfirmSelect::default()).await?;
    for (number, message) in (1..).zip(messages) {
        let mut properties = BytesMut::new();
        Properties { headers: Some(table(&message.headers).table()), ..Properties::default() }
            .encode(&mut properties);
        let method = BasicPublish {
            exchange: exchange.as_bytes(),
            routing_key: message.key.as_bytes(),
            mandatory: true,
            ..Default::default()
        };
        connection.client.publish(CHANNEL, method, &properties, &Bytes::from(vec![number]));
    }

    let mut outcome = Outcome::default();
    let mut unconfirmed = Vec::from_iter(1..=MESSAGES);
    while !unconfirmed.is_empty() {
        match connection.next_event(Instant::now() + POLL_INTERVAL).await? {
            Some(Event::Returned { message, .. }) => outcome.returned.extend(message.body),
            Some(Event::Confirm(confirm)) => {
                let first = if confirm.multiple { 0 } else { confirm.tag };
                let answered =
                    unconfirmed.extract_if(.., |number| (first..=confirm.tag).contains(&u64::from(*number)));
                outcome.nacked.extend(answered.filter(|_| !confirm.is_ack));
            }
            Some(other) => return Err(Interruption::Misbehaved(format!("unexpected {other:?}"))),
            None => {}
        }
    }
    Ok(outcome)
}

/// Fetches all messages, but at least `count_min`. If one never arrives, the exclusive queue keeps the run from ending.
async fn drain(connection: &mut Connection, queue: &str, count_min: usize) -> Result<Vec<u8>, Interruption> {
    let mut numbers = Vec::new();

    loop {
        match connection.request(async |client| client.get(CHANNEL, queue).await).await? {
            Some(delivery) => numbers.extend(delivery.message.body),
            None if numbers.len() < count_min => sleep(POLL_INTERVAL).await,
            None => return Ok(numbers),
        }
    }
}
