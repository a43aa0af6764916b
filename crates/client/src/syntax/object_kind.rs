//! The kinds of object that a search finds.

use quorate_wire::v1::ObjectKind;

/// Names a kind of object, such as "stream".
pub fn format_object_kind(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::VirtualHost => "virtual host",
        ObjectKind::Queue => "queue",
        ObjectKind::Stream => "stream",
        ObjectKind::Exchange => "exchange",
        ObjectKind::MqttSession => "MQTT session",
        ObjectKind::Unspecified => "unknown",
    }
}
