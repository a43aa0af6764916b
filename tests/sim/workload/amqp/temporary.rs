//! An AMQP client that uses exclusive and auto-delete queues, and never deletes one itself. Each queue must work while its
//! connection lasts, and all must be gone at the end of the run.

use super::NO_PROPERTIES;
use super::connection::{CHANNEL, Connection, Interruption};
use crate::rng::Rng;
use crate::workload::{Phase, Shared, now};
use bytes::Bytes;
use quorate_amqp::client::Event;
use quorate_amqp::codec::method::{BasicCancel, BasicPublish, ConnectionClose, QueueDeclare};
use quorate_types::simulation::reached;
use std::rc::Rc;
use tokio::time::Instant;

const EXCHANGE: &str = "amq.direct";

/// A routing key with which no queue is bound.
const UNBOUND_KEY: &str = "unbound";

pub(super) async fn run(shared: Rc<Shared>, mut rng: Rng) {
    while shared.phase.get() == Phase::Faults {
        Connection::run(&shared, "client with temporary queues", &mut rng, async |connection, rng| {
            for _ in 0..rng.between(1, 3) {
                // A queue that is declared later could appear after the cluster has been found idle.
                if shared.phase.get() == Phase::Faults {
                    use_new_queue(&shared, connection, rng).await?;
                }
            }

            // Otherwise only the closed socket tells the server that the client has left.
            if rng.percent(50) {
                connection.request(async |client| client.call(0, ConnectionClose::default()).await).await?;
            }
            Ok(())
        })
        .await;
    }
}

async fn use_new_queue(
    shared: &Shared,
    connection: &mut Connection,
    rng: &mut Rng,
) -> Result<(), Interruption> {
    let exclusive = rng.percent(50);
    let auto_delete = !exclusive || rng.percent(50);
    let name = if exclusive { String::new() } else { format!("amqp-temporary-{}", now().as_millis()) };

    let declare = QueueDeclare { queue: name.as_bytes(), exclusive, auto_delete, ..Default::default() };
    let queue = connection.request(async |client| client.declare_queue(CHANNEL, declare).await).await?.name;
    connection.request(async |client| client.bind_queue(CHANNEL, &queue, EXCHANGE, &queue).await).await?;
    let tag = connection.request(async |client| client.consume(CHANNEL, &queue).await).await?;

    if auto_delete {
        shared.oracle.borrow_mut().queues.used_auto_delete_queues.insert(queue.clone());
    }

    for routing_key in [queue.as_bytes(), UNBOUND_KEY.as_bytes()] {
        let method = BasicPublish {
            exchange: EXCHANGE.as_bytes(),
            routing_key,
            mandatory: true,
            ..Default::default()
        };
        connection.client.publish(CHANNEL, method, NO_PROPERTIES, &Bytes::new());
    }

    let deadline = Instant::now() + rng.ms(100, 1_000);
    while let Some(event) = connection.next_event(deadline).await? {
        match event {
            Event::Delivery(_) => reached("AMQP temporary queue delivered"),
            Event::Returned { message, .. } if message.routing_key == UNBOUND_KEY => {
                reached("AMQP message returned");
            }
            other => return Err(Interruption::Misbehaved(format!("while using {queue}: {other:?}"))),
        }
    }

    if rng.percent(50) {
        connection.call(BasicCancel { consumer_tag: tag.as_bytes(), no_wait: false }).await?;
    }
    Ok(())
}
