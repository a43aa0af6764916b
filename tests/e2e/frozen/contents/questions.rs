//! The questions about the contents whose answers a new record gets.

use super::definitions::{CLERK_PASSWORD, IMPORTED_PASSWORD};
use super::devices::{METER, PATIENT, READER, SLEEPER};
use super::operations::RESTORED;
use super::queues::{ORDERS, PRODUCER};
use super::{SAMPLES, SHOP, shovel};
use crate::frozen::question::Question;
use crate::frozen::source::Source;
use std::time::Duration;

pub fn questions(source: Source) -> Vec<Question> {
    match source {
        Source::Exports => about_exports(),
        Source::Backup => [about_exports(), about_backups()].concat(),
        Source::Directories | Source::DirectoriesWithoutStore => {
            [about_exports(), about_directories(), about_backups()].concat()
        }
    }
}

/// The time for which an answer holds, if it depends on something that must expire.
pub fn lifetime(question: &Question) -> Option<Duration> {
    // A day less than the limit leaves time for the run itself.
    let years = |years: u64| Some(Duration::from_hours(24 * (365 * years - 1)));

    match question {
        Question::Delayed { .. } | Question::Producer { .. } => years(1),
        Question::Publish { .. } => years(10),
        Question::Queue { name, .. } if name == "review" => years(10),
        _ => None,
    }
}

fn about_exports() -> Vec<Question> {
    let login = |user: &str, password: &str| Question::Login { user: user.into(), password: password.into() };

    vec![
        Question::Definitions,
        login("clerk", CLERK_PASSWORD),
        login("clerk", IMPORTED_PASSWORD),
        login("imported", IMPORTED_PASSWORD),
        Question::Topic { name: SAMPLES.into() },
        Question::Amqp { queue: "as-amqp".into() },
        Question::Amqp10 { queue: "as-amqp10".into() },
        Question::Http { queue: "as-http".into() },
    ]
}

fn about_backups() -> Vec<Question> {
    let topics = ["prices", "reminders", "ledger"].map(|name| Question::Topic { name: name.into() });
    let queues =
        ["packing", "review", "billing", "failed", "latest", "reminders"].map(|name| queue(SHOP, name));

    let others = [
        Question::Delayed { queue: "reminders".into() },
        Question::Producer { name: PRODUCER.into(), topic: "ledger".into() },
        publish("orders", "order.new", "order-4"),
        publish("amq.default", "payments", "payment-1"),
        queue(SHOP, "payments"),
        // The lease of the killed worker has ended.
        Question::Length { queue: "packing".into(), ready: u64::from(ORDERS) - 2 },
        Question::Consume { queue: "urgent".into(), count: ORDERS.into() },
        Question::MqttSession { client_id: SLEEPER.into() },
        Question::MqttMessages { client_id: SLEEPER.into() },
        Question::MqttSession { client_id: METER.into() },
        Question::Retained { filter: "sample/#".into() },
    ];
    [&topics[..], &queues, &others].concat()
}

fn about_directories() -> Vec<Question> {
    vec![
        // The first order was acked, and the second one rejected.
        Question::Trace { message_id: "order-0".into() },
        Question::Trace { message_id: "order-1".into() },
        Question::Shovel {
            name: shovel::NAME.into(),
            source: shovel::SOURCE.into(),
            destination: shovel::DESTINATION.into(),
        },
        queue(RESTORED, shovel::DESTINATION),
        Question::Length { queue: "wills".into(), ready: 1 },
        Question::Retained { filter: "wills/#".into() },
        Question::MqttSession { client_id: PATIENT.into() },
        Question::MqttMessages { client_id: READER.into() },
    ]
}

fn queue(vhost: &str, name: &str) -> Question {
    Question::Queue { vhost: vhost.into(), name: name.into() }
}

fn publish(topic: &str, routing_key: &str, message_id: &str) -> Question {
    Question::Publish { topic: topic.into(), routing_key: routing_key.into(), message_id: message_id.into() }
}
