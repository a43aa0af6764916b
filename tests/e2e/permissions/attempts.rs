//! The ways in which a client can cause each operation. Words in capitals stand for random arguments.

use Attempt::{Amqp, Amqp10, Command, Http, Mqtt};
use quorate_machine::{MqttOp, VhostOp};

/// A request in one protocol.
#[derive(Clone, Copy, Debug)]
pub(super) enum Attempt {
    /// The arguments of `quorate`, which uses gRPC.
    Command(&'static str),
    /// The method, the path and the body of a request to the management API or the HTTP API.
    Http(&'static str),
    Amqp(&'static str),
    /// See [`super::amqp10`].
    Amqp10(&'static str),
    Mqtt(&'static str),
}

/// Defines [`ALL`], and a `match` for each type that does not compile while an operation has no row.
macro_rules! attempts {
    ($($type:ty { $($operation:pat => $attempts:expr,)* })*) => {
        pub(super) const ALL: &[&[Attempt]] = &[$($(&$attempts,)*)* QUERIES];

        $(const _: fn(&$type) = |op| match op { $($operation => {})* };)*
    };
}

/// The requests that cause no operation in the virtual host.
const QUERIES: &[Attempt] = &[
    Command("queue peek QUEUE"),
    Command("read TOPIC"),
    Command("topic trace TOPIC 1"),
    Command("trace --topic=TOPIC --routing-key=KEY"),
    Command("mqtt retained"),
    Command("backup --file=-"),
    Amqp10("GET /queues/QUEUE"),
    Amqp10("GET /bindings?src=TOPIC&dstq=QUEUE&key=bob.#"),
    Amqp10(r#"PUT /auth/tokens "forged""#),
];

attempts! {
    VhostOp {
        VhostOp::Declare(_) => [
            Command("queue create NEW TOPIC PATTERN --start=earliest"),
            Command("queue create NEW --message-ttl=1ms --dead-letter-exchange=TOPIC --dead-letter-routing-key=KEY"),
            Command("topic create NEW --alternate-exchange=TOPIC"),
            Amqp("declare NEW TOPIC"),
            Amqp10(r#"PUT /queues/NEW {"arguments": {"x-dead-letter-exchange": "TOPIC", "x-dead-letter-routing-key": "KEY"}}"#),
            Amqp10(r#"PUT /exchanges/NEW {"arguments": {"alternate-exchange": "TOPIC"}}"#),
            Amqp10("dynamic /queues/QUEUE temporary-queue"),
            Amqp10("dynamic /queues/QUEUE rabbitmq:volatile-queue"),
            Http(r#"PUT /api/exchanges/HOST/NEW {"type": "direct", "arguments": {"alternate-exchange": "TOPIC"}}"#),
        ],
        VhostOp::Configure { .. } => [
            Command("topic configure TOPIC --retention-age=1ms --yes"),
            Command("topic configure TOPIC T_SETTINGS --yes"),
            Command("queue configure QUEUE Q_SETTINGS --yes"),
        ],
        VhostOp::ConfigureVhost(_) => [
            Command("policy set all . max-length=0 --yes"),
            Http(r#"PUT /api/operator-policies/HOST/all {"pattern": ".", "definition": {"max-length": 0}}"#),
        ],
        VhostOp::Bind { .. } => [
            Command("queue bind eve.inbox TOPIC PATTERN --start=earliest"),
            Amqp("bind eve.inbox TOPIC PATTERN"),
            Amqp("bind QUEUE TOPIC PATTERN"),
            Amqp10(r#"POST /bindings {"source": "TOPIC", "destination_queue": "eve.inbox", "binding_key": "PATTERN"}"#),
            Amqp10(r#"POST /bindings {"source": "TOPIC", "destination_queue": "QUEUE", "binding_key": "PATTERN"}"#),
            Http(r#"POST /api/bindings/HOST/e/TOPIC/q/QUEUE {"routing_key": "PATTERN"}"#),
        ],
        VhostOp::BindTopic { .. } => [
            Command("topic bind TOPIC eve.topic PATTERN"),
            Command("topic bind eve.topic TOPIC PATTERN"),
            Amqp("bind-exchange TOPIC TOPIC PATTERN"),
            Amqp10(r#"POST /bindings {"source": "TOPIC", "destination_exchange": "TOPIC", "binding_key": "PATTERN"}"#),
            Http(r#"POST /api/bindings/HOST/e/TOPIC/e/TOPIC {"routing_key": "PATTERN"}"#),
        ],
        VhostOp::ChangeLink(_) => [
            Command("link create NEW --src-exchange=TOPIC --src-exchange-key=PATTERN --dest-queue=eve.inbox"),
            Command("move QUEUE TOPIC --topic --yes"),
        ],
        VhostOp::Publish(_) | VhostOp::SettleAndPublish(_) => [
            Command("publish TOPIC forged --routing-key=KEY"),
            Command("publish eve.topic forged --routing-key=bob.a"),
            Command("publish --queue QUEUE forged"),
            Amqp("publish TOPIC KEY KEY"),
            Amqp10("send /exchanges/TOPIC/KEY KEY"),
            Amqp10("send /exchanges/TOPIC/eve.b bob.a"),
            Amqp10("send /queues/QUEUE QUEUE"),
            Amqp10("relay /exchanges/TOPIC/KEY KEY"),
            Amqp10("relay /queues/QUEUE QUEUE"),
            Amqp10("impersonate /exchanges/eve.topic"),
            Http("POST /v1/vhosts/HOST/topics/TOPIC/messages?routing_key=KEY forged"),
        ],
        VhostOp::Commit(_) => [
            Amqp("commit TOPIC KEY KEY"),
            Http(r#"POST /v1/vhosts/HOST/queues/eve.inbox/settle {"publish": [{"topic": "TOPIC", "routing_key": "KEY", "payload": ""}]}"#),
        ],
        VhostOp::Attach { .. } | VhostOp::SetCredit { .. } | VhostOp::ReportSent { .. } | VhostOp::ResizeWindow { .. } | VhostOp::Settle { .. } | VhostOp::Detach { .. } => [
            // A queue that receives its own dead letters is never idle.
            Command("consume QUEUE --idle=100ms --count=1000 --reject --yes"),
            Amqp10("receive /queues/QUEUE"),
            Amqp10("receive QUEUE"),
        ],
        VhostOp::MakePassive { .. } => [Amqp("consume QUEUE")],
        VhostOp::Pull { .. } | VhostOp::RenewQueue { .. } => [
            Amqp("get QUEUE"),
            Http("POST /v1/vhosts/HOST/queues/QUEUE/pull"),
            Http(r#"POST /api/queues/HOST/QUEUE/get {"count": 9, "ackmode": "ack_requeue_false", "encoding": "auto"}"#),
        ],
        VhostOp::ResolveDeadLetters { .. } => [
            Command("redrive QUEUE --yes"),
            Command("redrive QUEUE --to-origin --yes"),
            Command("discard QUEUE --queued --yes"),
        ],
        VhostOp::Seek { .. } | VhostOp::PreviewSeek { .. } => [Command("queue seek QUEUE earliest --yes")],
        VhostOp::SetPaused { .. } => [Command("queue pause QUEUE"), Command("queue resume eve.inbox")],
        VhostOp::Cancel { .. } => [Command("topic cancel TOPIC 0")],
        VhostOp::Purge { .. } => [
            Command("queue purge QUEUE --yes"),
            Amqp("purge QUEUE"),
            Amqp10("DELETE /queues/QUEUE/messages"),
            Http("DELETE /api/queues/HOST/QUEUE/contents"),
        ],
        VhostOp::Unbind { .. } => [
            Command("queue unbind QUEUE TOPIC bob.#"),
            Amqp("unbind QUEUE TOPIC bob.#"),
            Amqp10("DELETE /bindings/src=TOPIC;dstq=QUEUE;key=bob.#;args="),
        ],
        VhostOp::UnbindTopic { .. } => [
            Command("topic unbind events amq.topic bob.#"),
            Amqp("unbind-exchange amq.topic events bob.#"),
            Amqp10("DELETE /bindings/src=events;dste=amq.topic;key=bob.#;args="),
        ],
        VhostOp::DeleteQueue { .. } => [
            Command("queue delete QUEUE --yes"),
            Command("mqtt delete-session CLIENT"),
            Amqp("delete QUEUE"),
            Amqp10("DELETE /queues/QUEUE"),
            Http("DELETE /api/queues/HOST/QUEUE"),
        ],
        VhostOp::DeleteTopic { .. } => [
            Command("topic delete events --yes"),
            Amqp("delete-exchange events"),
            Amqp10("DELETE /exchanges/events"),
            Http("DELETE /api/exchanges/HOST/events"),
        ],
        VhostOp::Close { .. } | VhostOp::Open { .. } => [
            Http("DELETE /api/vhosts/HOST"),
            Http("PUT /api/vhosts/HOST"),
        ],
        VhostOp::CloseForRestore { .. } | VhostOp::Restore(_) | VhostOp::BeginTimeline { .. } => [Command("restore --file=BACKUP")],
        // Only the leader proposes these.
        VhostOp::Backfill { .. } | VhostOp::Rewrite(_) | VhostOp::MoveDeadLetters { .. } | VhostOp::Measure { .. } => [],
        // Only a recovery writes this, and no user may start one.
        VhostOp::PauseLinks => [],
        VhostOp::Mqtt(_) => [],
    }

    MqttOp {
        MqttOp::Connect(_) | MqttOp::RequestFlush { .. } | MqttOp::ConfirmFlush { .. } | MqttOp::Unpark { .. } | MqttOp::Configure { .. } => [
            Mqtt("clean CLIENT"),
        ],
        MqttOp::Subscribe { .. } => [
            Mqtt("subscribe eve #"),
            Mqtt("subscribe eve $share/bob/+/a"),
            Mqtt("subscribe CLIENT PATTERN"),
        ],
        MqttOp::Publish { .. } | MqttOp::Handshake { .. } => [Mqtt("publish eve KEY")],
        MqttOp::PublishWill { .. } => [Mqtt("will eve KEY")],
        MqttOp::Unsubscribe { .. } => [Mqtt("unsubscribe CLIENT bob/a")],
        MqttOp::DeleteRetained { .. } => [Command("mqtt delete-retained # --yes")],
    }
}
