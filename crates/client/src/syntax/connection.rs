//! Formats the state of a client connection.

use quorate_wire::v1;

/// Such as "blocked: low disk space". `None` unless the node holds the publishes of the connection.
pub fn format_block(connection: &v1::ClientConnection) -> Option<String> {
    let reason = match connection.blocked_by.as_str() {
        "" => return None,
        "DISK_LOW" => "low disk space",
        "MEMORY_HIGH" => "low memory",
        "QUOTA_EXCEEDED" => "quota exceeded",
        other => other,
    };

    Some(format!("blocked: {reason}"))
}
