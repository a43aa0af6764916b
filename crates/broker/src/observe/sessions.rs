//! Tells MQTT sessions from other queues.

use quorate_types::mqtt::SESSION_PREFIX;

/// Whether a queue holds an MQTT session. A virtual host can have tens of thousands, and the backlog of a sleeping device is
/// normal. So lists, statistics and alerts leave them out, and `quorate.v1.Mqtt` lists them instead.
pub(crate) fn is_mqtt_session(queue: &str) -> bool {
    queue.starts_with(SESSION_PREFIX)
}
