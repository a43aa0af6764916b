//! Examples of the operations and rows of MQTT.

use super::Example;
use super::values::consumer;
use crate::message::mqtt_options::{MqttOptions, RetainedChange};
use crate::op::{HandshakeStep, MqttConnect, MqttOp, MqttWill};
use crate::rows::RowKey;
use crate::vhost::mqtt::Author;
use crate::vhost::{Absence, RetainedMessage, Session, SessionFilter, StoredWill};
use crate::{Answer, MessageOptions, Publish, PublishRun, Publishes, VhostOp};
use bytes::Bytes;
use quorate_types::mqtt::{
    ClientId, Qos, RetainHandling, Subscription, SubscriptionOptions, TopicFilter, TopicPath,
};
use quorate_types::{Millis, QueueId};
use std::time::Duration;

const OPTIONS: SubscriptionOptions = SubscriptionOptions {
    qos: Qos::ExactlyOnce,
    no_local: true,
    retain_as_published: false,
    identifier: Some(300),
};

fn client_id() -> ClientId {
    ClientId::parse("lamp").unwrap()
}

fn filter() -> TopicFilter {
    TopicFilter::parse("lamp/+").unwrap()
}

fn will() -> MqttWill {
    let mqtt = Some(MqttOptions {
        qos: Qos::ExactlyOnce,
        retained: RetainedChange::Replace,
        packet_id: 300,
        checksum: 400,
    });

    MqttWill {
        topic: TopicPath::parse("lamp/status").unwrap(),
        message: Bytes::from_static(b"offline"),
        options: MessageOptions { mqtt, ..MessageOptions::default() },
        delay: Duration::from_secs(300),
    }
}

fn publishes() -> Publishes {
    Publishes::new(&[Publish {
        topic: super::values::topic("amq.topic"),
        runs: vec![PublishRun { routing_key: will().topic.routing_key(), count: 1, options: will().options }],
        fragment_bytes: 300,
        message_bytes_max: 288,
        create_topic: false,
        mandatory: false,
    }])
}

fn ops() -> Vec<MqttOp> {
    let consumer = consumer();
    let subscription =
        Subscription { filter: filter(), options: OPTIONS, retain_handling: RetainHandling::IfNew };
    let steps = vec![
        HandshakeStep::Received(300),
        HandshakeStep::Completed(301),
        HandshakeStep::Released(302),
        HandshakeStep::Skipped(303),
        HandshakeStep::Clearing,
        HandshakeStep::Cleared(304),
        HandshakeStep::Denied(305),
    ];

    vec![
        MqttOp::Connect(MqttConnect {
            consumer,
            client_id: client_id(),
            user: Some("ann".into()),
            replaces: Some(crate::MqttUser { name: "bob".into(), roles: Some(vec!["device".into()]) }),
            limits_due_wills: false,
            clean_start: true,
            expiry_secs: 70_000,
            absence_max: Some(Duration::from_secs(300)),
            will: Some(will()),
            credit: 300,
        }),
        MqttOp::Configure { consumer, discards_will: true, expiry_secs: Some(300) },
        MqttOp::Subscribe { consumer, subscription },
        MqttOp::Unsubscribe { consumer, filter: filter() },
        MqttOp::Publish { consumer, publishes: publishes(), closes_on_refusal: true },
        MqttOp::Handshake { consumer, steps },
        MqttOp::PublishWill { number: 300, publishes: publishes() },
        MqttOp::DeleteRetained { filter: filter() },
        MqttOp::RequestFlush { former: consumer },
        MqttOp::ConfirmFlush { consumer },
        MqttOp::Unpark { consumer, to_end: true },
    ]
}

pub(super) fn examples() -> Vec<Example> {
    let at = Millis::new(1 << 41);
    let connected = Answer::Connected { is_resumed: true, has_due_will: false, index: 70_000 };
    let session = Session {
        user: Some("ann".into()),
        since: at,
        absence_max: Some(Duration::from_secs(300)),
        absence: Absence::Until(at),
        will: Some(7),
        is_flush_requested: true,
        sent_below: 300,
        connection: 8,
        will_bytes: 600,
        missed: 9,
        unknown_ids: crate::UnknownIds::ALL,
        published: [(1, 2), (300, 400)].into(),
        received: [299].into(),
        ..Session::default()
    };

    let mut all = vec![
        Example::variant("vhost_op", VhostOp::from(MqttOp::DeleteRetained { filter: filter() })),
        Example::variant("answer", connected),
        Example::value("mqtt", "Session", session),
    ];
    all.extend(ops().into_iter().map(|op| Example::variant("mqtt_op", op)));

    let stored = SessionFilter {
        filter: filter(),
        options: OPTIONS,
        from: 300,
        retained_until: 301,
        until: Some(302),
    };
    all.extend(Example::plain_row((RowKey::MqttFilter(QueueId::new(300), 7), ""), stored));
    all.extend(Example::plain_row(
        (RowKey::ParkedUnder(QueueId::new(300)), ""),
        crate::PermissionsChecksum(70_000),
    ));
    let stored = StoredWill {
        client_id: client_id(),
        user: Some("ann".into()),
        will: will(),
        due_at: Some(at),
        is_lost_with_node: true,
        is_restored: false,
    };
    all.extend(Example::plain_row((RowKey::Will(7), ""), stored));
    let stored = RetainedMessage {
        name: will().topic,
        expires_at: Some(at),
        bytes: 300,
        author: Author { user: "ann".into(), connection: 8 },
    };
    all.extend(Example::plain_row((RowKey::Retained(300), ""), stored));
    all
}
