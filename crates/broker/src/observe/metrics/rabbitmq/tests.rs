use super::*;
use parking_lot::Mutex;
use quorate_machine::QueueLength;
use quorate_wire::ChannelUse;
use std::sync::Arc;

/// A page with the queues `q0`, `q1` and so on, of which each has as many ready messages as its number.
fn page(endpoint: Endpoint, queue_count: u64) -> String {
    let mut queues = QueueTable::new(&endpoint);
    for ready in 0..queue_count {
        queues.add(
            &"/".into(),
            &format!("q{ready}"),
            QueueLength { messages: ready, ready, ..Default::default() },
        );
    }
    queues.keep_longest();

    RabbitMqScrape { endpoint, queues, ..RabbitMqScrape::default() }.render().unwrap()
}

fn values(page: &str, name: &str) -> Vec<u64> {
    let samples = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));

    samples.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
}

#[test]
fn longest_queues_are_named_and_the_sum_covers_all() {
    let sum: u64 = (0..100_000).sum();
    assert_eq!(values(&page(Endpoint::Aggregated, 100_000), "rabbitmq_queue_messages_ready"), [sum]);

    let page = page(Endpoint::PerObject, 100_000);
    let ready = values(&page, "rabbitmq_queue_messages_ready");
    assert_eq!(ready.len(), 5_001);
    assert_eq!(ready.iter().sum::<u64>(), sum);
    assert!(page.contains(r#"rabbitmq_queue_messages_ready{vhost="/",queue="q95000"} 95000"#));
    assert_eq!(values(&page, "rabbitmq_queues"), [100_000]);
}

#[test]
fn detailed_page_has_only_the_requested_series() {
    let endpoint = Endpoint::detailed("family=queue_consumer_count&family=unknown&vhost=%2F");
    assert!(endpoint.includes("/") && !endpoint.includes("shop"));

    let page = page(endpoint, 1);
    let names =
        page.lines().filter(|line| !line.starts_with('#')).map(|line| line.split('{').next().unwrap());
    assert_eq!(Vec::from_iter(names), ["rabbitmq_identity_info", "rabbitmq_detailed_queue_consumers"]);
}

#[test]
fn lost_connection_takes_its_channels_and_consumers_with_it() {
    let totals = Arc::new(Mutex::new(AmqpTotals::default()));
    let mut meter = AmqpMeter::new(&totals, crate::Protocol::AMQP10);

    meter.set_channel(1, Some(ChannelUse::default()));
    meter.set_channel(1, Some(ChannelUse { consumers: 2, is_publisher: true }));
    meter.set_channel(2, Some(ChannelUse::default()));
    meter.set_channel(2, None);
    meter.set_channel(2, None);
    let open = *totals.lock();
    assert_eq!(
        [open.channels.open(), open.by_version[1].consumers, open.by_version[1].publishers],
        [1, 2, 1]
    );

    drop(meter);
    let closed = *totals.lock();
    assert_eq!(closed.channels, Churn { opened: 2, closed: 2 });
    assert_eq!(
        [closed.connections.open(), closed.by_version[1].consumers, closed.by_version[1].publishers],
        [0, 0, 0]
    );
}
