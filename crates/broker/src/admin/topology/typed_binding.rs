//! Builds the binding that an operator means with a routing key. The commands and the dashboard share this.

use super::convert::selector_to_proto;
use crate::admin::definitions::objects::parse_arguments;
use quorate_topology::{Binding, Destination, ExchangeKind};
use quorate_types::message::TableBuilder;
use quorate_types::{Filter, Refusal};
use quorate_wire::{self as wire, v1};

/// The kind that a topic has, or gets when a binding creates it.
pub fn exchange_kind(topic: Option<&v1::Topic>) -> ExchangeKind {
    topic.map(v1::Topic::settings).unwrap_or_default().topic_config().kind
}

/// The binding that AMQP's `queue.bind` creates from an exchange of this [kind](exchange_kind).
///
/// `key` defaults to `#` for patterns, and to the empty key otherwise. `arguments` is a JSON object, or empty.
///
/// # Errors
/// `INVALID_ARGUMENT` if a name is malformed, or if the key or the arguments do not fit the kind.
pub fn typed_binding(
    kind: ExchangeKind,
    topic: &str,
    queue: &str,
    key: Option<&str>,
    arguments: &str,
) -> Result<v1::Binding, Refusal> {
    let has_patterns = kind == ExchangeKind::Topic;
    let key = key.unwrap_or(if has_patterns { Filter::ALL } else { "" });

    let arguments = TableBuilder::from_json(&parse_arguments(arguments)?);
    let source = wire::topic(topic)?;
    let declared =
        Binding::new(source.clone(), Destination::Exchange(source), key.to_owned(), arguments.table());
    let selector = declared.selector(kind)?;

    let mut binding =
        v1::Binding { topic: topic.to_owned(), queue: queue.to_owned(), ..selector_to_proto(&selector) };
    if has_patterns && !key.is_empty() {
        // The node then refuses a mistyped wildcard, such as `orders*`.
        binding.set_filter_kind(v1::FilterKind::Unspecified);
    }
    Ok(binding)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(kind: ExchangeKind, key: Option<&str>) -> (String, v1::FilterKind) {
        let binding = typed_binding(kind, "orders", "packing", key, "").unwrap();
        (binding.filter.clone(), binding.filter_kind())
    }

    #[test]
    fn kind_of_the_exchange_decides_how_a_key_matches() {
        assert_eq!(filter(ExchangeKind::Direct, Some("#")), ("#".to_owned(), v1::FilterKind::Exact));
        assert_eq!(filter(ExchangeKind::Direct, None), (String::new(), v1::FilterKind::Exact));
        assert_eq!(filter(ExchangeKind::Fanout, Some("a")), ("a".to_owned(), v1::FilterKind::All));
        assert_eq!(filter(ExchangeKind::Topic, None), ("#".to_owned(), v1::FilterKind::Unspecified));
        assert_eq!(filter(ExchangeKind::Topic, Some("")), (String::new(), v1::FilterKind::Pattern));
        assert!(typed_binding(ExchangeKind::ConsistentHash, "orders", "packing", Some("#"), "").is_err());
    }

    #[test]
    fn arguments_are_a_condition_only_on_a_headers_exchange() {
        let headers =
            |kind| typed_binding(kind, "orders", "packing", None, r#"{"format":"pdf"}"#).unwrap().headers;

        assert_eq!(headers(ExchangeKind::Headers).unwrap().headers[0].name, "format");
        assert_eq!(headers(ExchangeKind::Fanout), None);
    }
}
