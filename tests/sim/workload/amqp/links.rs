//! A chain of links with every combination of local and remote ends. A remote end is an AMQP port of the same cluster.
//!
//! ```text
//! publisher ─► links ─┬─► link-0 ─► link-1 ─► link-2 ─► link-3 (small) ─► link-4 ─ a fixed count ─► link-5
//!                     └─► link-entered
//! ```
//!
//! An operator keeps pausing, restarting and redefining the links. After the faults, the queues at the ends are compared.

use super::NO_PROPERTIES;
use super::connection::{CHANNEL, Connection, Interruption};
use crate::oracle::links::{COUNT, ChainContents};
use crate::plan::{AMQP_PORT, NODES};
use crate::rng::Rng;
use crate::workload::{Phase, Shared, now};
use quorate_amqp::client::Event;
use quorate_amqp::codec::method::{BasicPublish, ExchangeDeclare, QueueDeclare, TxCommit, TxSelect};
use quorate_amqp::codec::{TableBuilder, Value};
use quorate_client::v1::LinkAction;
use quorate_client::{Client, v1};
use quorate_types::simulation::reached;
use serde_json::{Value as Json, json};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

const EXCHANGE: &str = "links";
const ENTERED: &str = "link-entered";
/// Link N moves the messages of queue N to the next queue.
const QUEUES: [&str; 6] = ["link-0", "link-1", "link-2", "link-3", "link-4", "link-5"];
/// The link that deletes itself after [`COUNT`] messages.
const COUNTED: usize = 4;
/// The queue that is often full.
const SMALL: &str = QUEUES[3];

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::workload) async fn run(shared: Rc<Shared>) {
    let mut rng = Rng::new(shared.seed, &format!("links {:?}", now()));
    let Some(client) = shared.client(&mut rng, None) else { return };
    shared.oracle.borrow_mut().links.is_required = true;

    while !shared.oracle.borrow().links.is_set_up {
        set_up(&shared, &client, &mut rng).await;
    }

    let mut operator_rng = Rng::new(rng.next(), "operator");
    let publishing = async {
        while should_publish(&shared) {
            Connection::run(&shared, "publisher for links", &mut rng, async |connection, rng| {
                publish(&shared, connection, rng).await
            })
            .await;
        }
    };
    futures::join!(publishing, operate(&shared, &client, &mut operator_rng));

    while !shared.oracle.borrow().links.is_checked {
        check(&shared, &client, &mut rng).await;
        shared.pause(POLL_INTERVAL).await;
    }
    while !client
        .links()
        .await
        .is_ok_and(|list| list.links.iter().all(|link| link.state() == v1::LinkState::Finished))
    {
        for link in 0..=COUNTED {
            client.delete_link(&key(link)).await.ok();
        }
        shared.pause(POLL_INTERVAL).await;
    }
}

fn key(link: usize) -> v1::LinkKey {
    v1::LinkKey { component: "shovel".to_owned(), name: format!("link {link}") }
}

fn definition(link: usize, rng: &mut Rng) -> String {
    let uri = |is_remote: bool| {
        let remote = (1..=NODES).map(|node| format!("amqp://n{node}:{AMQP_PORT}?heartbeat=2"));
        if is_remote { Json::from_iter(remote) } else { "amqp://".into() }
    };
    let ends = if link == COUNTED { rng.index(4) } else { link };

    let definition = json!({
        "src-uri": uri(ends & 1 != 0),
        "src-queue": QUEUES[link],
        "src-prefetch-count": rng.pick(&[3, 20, 1_000]),
        "src-delete-after": (link == COUNTED).then_some(COUNT),
        "dest-uri": uri(ends & 2 != 0),
        "dest-queue": QUEUES[link + 1],
        "reconnect-delay": 1,
    });
    definition.to_string()
}

/// The links start paused, so that a repeated setup does not start the count again.
async fn set_up(shared: &Shared, client: &Client, rng: &mut Rng) {
    let mut is_done = false;
    Connection::run(shared, "setup of links", rng, async |connection, _| {
        declare(connection).await?;
        is_done = true;
        Ok(())
    })
    .await;

    for link in 0..=COUNTED {
        is_done = is_done && client.put_link(&key(link), &definition(link, rng), Some(true)).await.is_ok();
    }
    shared.oracle.borrow_mut().links.is_set_up = is_done;
}

async fn declare(connection: &mut Connection) -> Result<(), Interruption> {
    let exchange = ExchangeDeclare {
        exchange: EXCHANGE.as_bytes(),
        kind: b"fanout",
        durable: true,
        ..Default::default()
    };
    connection.call(exchange).await?;

    for queue in QUEUES.into_iter().chain([ENTERED]) {
        let mut arguments = TableBuilder::default();
        if queue == SMALL {
            arguments
                .push("x-max-length", Value::Integer(25))
                .push("x-overflow", Value::String(b"reject-publish"));
        }
        let arguments = arguments.table();
        connection
            .call(QueueDeclare { queue: queue.as_bytes(), durable: true, arguments, ..Default::default() })
            .await?;
    }

    for queue in [QUEUES[0], ENTERED] {
        connection.request(async |client| client.bind_queue(CHANNEL, queue, EXCHANGE, "").await).await?;
    }
    Ok(())
}

/// Even if faults have delayed the setup until their end, the chain gets enough messages for its last link.
fn should_publish(shared: &Shared) -> bool {
    shared.phase.get() < Phase::Draining || shared.oracle.borrow().links.last_number < 2 * COUNT as u64
}

async fn publish(shared: &Shared, connection: &mut Connection, rng: &mut Rng) -> Result<(), Interruption> {
    connection.call(TxSelect {}).await?;

    while should_publish(shared) {
        for _ in 0..rng.between(1, 8) {
            let links = &mut shared.oracle.borrow_mut().links;
            links.last_number += 1;

            let method = BasicPublish { exchange: EXCHANGE.as_bytes(), ..Default::default() };
            connection.client.publish(
                CHANNEL,
                method,
                NO_PROPERTIES,
                &format!("L{}", links.last_number).into(),
            );
        }
        connection.call(TxCommit {}).await?;
        shared.pause(rng.ms(20, 300)).await;
    }
    Ok(())
}

/// A request can fail because of a fault, which only changes what the operator does.
async fn operate(shared: &Shared, client: &Client, rng: &mut Rng) {
    while shared.phase.get() == Phase::Faults {
        resume_all(client).await;
        shared.pause(rng.ms(200, 2_000)).await;

        let link = rng.index(COUNTED);
        match rng.below(3) {
            0 => drop(client.control_link(&key(link), LinkAction::Pause).await),
            1 => drop(client.control_link(&key(rng.index(COUNTED + 1)), LinkAction::Restart).await),
            _ => drop(client.put_link(&key(link), &definition(link, rng), None).await),
        }
        shared.pause(rng.ms(0, 1_000)).await;
    }
}

async fn resume_all(client: &Client) {
    let keys = Vec::from_iter((0..=COUNTED).map(key));
    futures::future::join_all(keys.iter().map(|key| client.control_link(key, LinkAction::Resume))).await;
}

async fn counters(client: &Client, queue: &str) -> Option<v1::QueueCounters> {
    client.describe_queue(queue).await.ok()?.stats?.counters
}

/// Compares the ends of the chain, if it is drained.
async fn check(shared: &Shared, client: &Client, rng: &mut Rng) -> Option<()> {
    resume_all(client).await;
    let entered = counters(client, ENTERED).await?;

    // A link acks after its destination has stored, so no message can pass this look from the first queue to the last.
    for (link, queue) in QUEUES.into_iter().enumerate().take(COUNTED + 1) {
        let counters = counters(client, queue).await?;
        let has_finished = link == COUNTED && has_finished(client).await?;
        (counters.ready + counters.leased == 0 || has_finished).then_some(())?;
    }

    let contents = ChainContents {
        entered: read(shared, client, ENTERED, rng).await?,
        counted: read(shared, client, QUEUES[COUNTED + 1], rng).await?,
        rest: read(shared, client, QUEUES[COUNTED], rng).await?,
    };

    // A transaction of a lost connection can arrive late.
    (counters(client, ENTERED).await?.routed == entered.routed).then(|| {
        reached("links checked");
        let mut oracle = shared.oracle.borrow_mut();
        oracle.check(contents.check());
        oracle.links.is_checked = true;
    })
}

async fn has_finished(client: &Client) -> Option<bool> {
    let links = client.links().await.ok()?.links;
    Some(links.iter().all(|link| link.key != Some(key(COUNTED)) || link.state() == v1::LinkState::Finished))
}

/// Reads the messages of a queue, and leaves them there.
async fn read(shared: &Shared, client: &Client, queue: &str, rng: &mut Rng) -> Option<Vec<String>> {
    let count = counters(client, queue).await.filter(|counters| counters.leased == 0)?.ready;
    let mut bodies = Vec::new();

    Connection::run(shared, "reader for links", rng, async |connection, _| {
        connection.request(async |client| client.consume(CHANNEL, queue).await).await?;

        while (bodies.len() as u64) < count
            && let Some(Event::Delivery(delivery)) =
                connection.next_event(Instant::now() + READ_TIMEOUT).await?
        {
            bodies.push(String::from_utf8_lossy(&delivery.message.body).into_owned());
        }
        Ok(())
    })
    .await;

    (bodies.len() as u64 == count).then_some(bodies)
}
