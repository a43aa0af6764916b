//! Parses the strings of a request into validated names. An invalid string becomes an `INVALID_ARGUMENT` refusal.

use crate::v1;
use crate::view::MessageView;
use quorate_types::{Filter, ProducerName, QueueName, Refusal, RoutingKey, TopicName, VhostName};

/// Parses a virtual host name. Empty means `/`.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the naming rule that is violated.
pub fn vhost(name: &str) -> Result<VhostName, Refusal> {
    let name = if name.is_empty() { VhostName::DEFAULT } else { name };
    VhostName::parse(name).map_err(Refusal::invalid)
}

/// Parses a topic name.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the naming rule that is violated.
pub fn topic(name: &str) -> Result<TopicName, Refusal> {
    TopicName::parse(name).map_err(Refusal::invalid)
}

/// Validates a topic name given as raw bytes, without copying it.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the naming rule that is violated.
pub fn topic_of_bytes(name: &[u8]) -> Result<&str, Refusal> {
    let name = std::str::from_utf8(name).map_err(|_| Refusal::invalid("the topic name is not UTF-8 text"))?;
    TopicName::check(name).map_err(Refusal::invalid)?;
    Ok(name)
}

/// Parses a queue name.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the naming rule that is violated.
pub fn queue(name: &str) -> Result<QueueName, Refusal> {
    QueueName::parse(name).map_err(Refusal::invalid)
}

/// Parses a producer name.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the naming rule that is violated.
pub fn producer(name: &str) -> Result<ProducerName, Refusal> {
    ProducerName::parse(name).map_err(Refusal::invalid)
}

/// Parses the routing key filter of a binding. `kind` is a [`v1::FilterKind`]. Without a kind, the text is a pattern that a
/// person has typed: empty means `#`, and [`Filter::parse`] refuses mistaken wildcards.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the syntax rule that is violated.
pub fn filter(text: &str, kind: i32) -> Result<Filter, Refusal> {
    let filter = match v1::FilterKind::try_from(kind) {
        Ok(v1::FilterKind::Unspecified) if text.is_empty() => Ok(Filter::match_all()),
        Ok(v1::FilterKind::Unspecified) => Filter::parse(text),
        Ok(v1::FilterKind::Pattern) => Filter::pattern(text),
        Ok(v1::FilterKind::Exact) => Filter::exact(text),
        Ok(v1::FilterKind::All) => Filter::all(text),
        Err(_) => {
            return Err(Refusal::invalid(format!(
                "unknown filter kind {kind}: choose pattern, exact or all"
            )));
        }
    };
    filter.map_err(Refusal::invalid)
}

/// Parses a message's routing key.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the syntax rule that is violated.
pub fn routing_key(text: &str) -> Result<RoutingKey, Refusal> {
    RoutingKey::parse(text).map_err(Refusal::invalid)
}

/// Validates a message's routing key without copying it.
///
/// # Errors
/// `INVALID_ARGUMENT`, stating the syntax rule that is violated.
pub fn check_routing_key(text: &str) -> Result<(), Refusal> {
    RoutingKey::check(text).map_err(Refusal::invalid)
}

/// Validates an encoded message and returns a view of the fields that routing needs.
///
/// # Errors
/// `INVALID_ARGUMENT` if the message is malformed.
pub fn message_view(bytes: &[u8]) -> Result<MessageView<'_>, Refusal> {
    MessageView::parse(bytes).map_err(Refusal::invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Reason;

    #[test]
    fn empty_string_parses_as_default_if_there_is_one() {
        assert_eq!(vhost("").unwrap().as_str(), "/");
        assert_eq!(filter("", 0).unwrap().as_str(), "#");
        assert_eq!(routing_key("").unwrap().as_str(), "");
        assert_eq!(topic("").unwrap_err().reason, Reason::InvalidArgument);
        assert_eq!(queue("a\tb").unwrap_err().reason, Reason::InvalidArgument);
    }

    #[test]
    fn filter_with_a_kind_is_taken_literally() {
        let pattern = v1::FilterKind::Pattern.into();

        assert!(filter("a*", 0).unwrap_err().message.contains("a*"));
        assert_eq!(filter("a*", pattern).ok(), Filter::pattern("a*").ok());
        assert_eq!(filter("", pattern).ok(), Filter::pattern("").ok());
        assert!(filter("a", 9).is_err());
    }
}
