//! Derives the options by which the virtual host treats a published message from the message's properties.

use crate::codec::{Entry, Properties, Value};
use crate::exception::{Exception, ReplyCode};
use quorate_machine::{KeyHash, MessageOptions};
use quorate_topology::PublishRules;
use quorate_types::ROUTING_KEY_LIST_BYTES_MAX;
use quorate_types::message::{BCC, CC, DEATH_HEADER, EXPIRATION_MS_MAX, append_further_routing_keys};
use quorate_types::message::{
    DELAY_HEADER, ID_HEADER, ID_TTL_HEADER, KEY_HEADER, parse_delay_ms, parse_id_ttl_ms,
};
use std::borrow::Cow;

/// A message whose content header has arrived.
pub struct IncomingMessage<'a> {
    /// The routing key with which the message is published.
    pub routing_key: &'a [u8],
    /// The properties, including the headers.
    pub properties: Properties<'a>,
    /// The size of the body.
    pub body_bytes: u64,
}

/// The options of a published message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PublishOptions {
    /// The options that the state machine needs.
    pub options: MessageOptions,
    /// The key whose hash is in `options`. Empty if the message has none.
    pub key: Vec<u8>,
    /// The keys in `CC` and `BCC`, as the rest of a [routing key list](quorate_types::ROUTING_KEY_SEPARATOR). Usually empty.
    pub(crate) further_routing_keys: String,
}

impl IncomingMessage<'_> {
    /// Returns the options of the message in an exchange with these rules.
    ///
    /// # Errors
    /// 406 if the expiration, the delay or the further routing keys are invalid.
    pub fn options(&self, rules: PublishRules) -> Result<PublishOptions, Exception> {
        self.derive_options(rules, check_is_array)
    }

    /// Like [`Self::options`], for a message that a link copies. In a message from gRPC, `CC` can be an ordinary text header.
    pub(crate) fn options_of_copy(&self, rules: PublishRules) -> Result<PublishOptions, Exception> {
        let mut derived = self.derive_options(rules, |_| Ok(()))?;

        // A dead letter that returns is no duplicate of its own first arrival.
        if derived.options.message_id.is_some()
            && self.properties.headers.is_some_and(|headers| headers.get(DEATH_HEADER).is_some())
        {
            derived.options.message_id = KeyHash::NONE;
        }
        Ok(derived)
    }

    fn derive_options(
        &self,
        rules: PublishRules,
        check_further_keys: impl Fn(Entry<'_>) -> Result<(), Exception>,
    ) -> Result<PublishOptions, Exception> {
        let properties = &self.properties;
        let mut key = rules.has_routing_key_as_key.then_some(Cow::Borrowed(self.routing_key));
        let mut id_header = None;
        let mut id_ttl_ms = 0;
        let mut has_further_keys = false;

        for header in properties.headers.unwrap_or_default().entries() {
            let is = |name: &str| header.name == name.as_bytes();

            if is(CC) || is(BCC) {
                check_further_keys(header)?;
                has_further_keys = true;
            } else if is(KEY_HEADER) {
                key = header.value.to_text().or(key);
            } else if is(ID_HEADER) {
                id_header = header.value.to_text().filter(|id| !id.is_empty());
            } else if is(ID_TTL_HEADER) {
                id_ttl_ms = header.value.to_text().map_or(0, |text| parse_id_ttl_ms(&text));
            } else if is(DELAY_HEADER) && rules.has_delays {
                check_delay(header.value)?;
            }
        }

        let key = key.unwrap_or_default().into_owned();
        let id_property = properties.message_id.filter(|_| rules.has_message_id_as_id);
        let options = MessageOptions {
            key: KeyHash::of(&key),
            tombstone: !key.is_empty() && self.body_bytes == 0,
            message_id: KeyHash::of(id_header.as_deref().or(id_property).unwrap_or_default()),
            is_id_from_header: id_header.is_some(),
            id_ttl_ms,
            ttl_ms: properties.expiration.map(parse_expiration).transpose()?.unwrap_or(0),
            priority: properties.priority.unwrap_or(0),
            ..MessageOptions::default()
        };
        let further_routing_keys =
            if has_further_keys { self.further_routing_keys()? } else { String::new() };

        Ok(PublishOptions { options, key, further_routing_keys })
    }

    fn further_routing_keys(&self) -> Result<String, Exception> {
        let mut routing_keys = String::new();
        append_further_routing_keys(self.properties.headers.unwrap_or_default(), &mut routing_keys);

        if self.routing_key.len() + routing_keys.len() > ROUTING_KEY_LIST_BYTES_MAX {
            return Err(ReplyCode::PreconditionFailed.because(format_args!(
                "the routing keys of a message exceed {ROUTING_KEY_LIST_BYTES_MAX} bytes"
            )));
        }
        Ok(routing_keys)
    }
}

fn check_is_array(header: Entry<'_>) -> Result<(), Exception> {
    if matches!(header.value, Value::Array(_)) {
        return Ok(());
    }

    let name = String::from_utf8_lossy(header.name);
    Err(ReplyCode::PreconditionFailed.because(format_args!(
        "invalid message: {{unacceptable_type_in_header,\"{name}\",{}}}",
        header.type_name
    )))
}

/// Refuses a delay that the virtual host would shorten.
fn check_delay(value: Value<'_>) -> Result<(), Exception> {
    let text = value.to_text().unwrap_or_default();
    let millis_max = MessageOptions::DELAY_MAX.as_millis();

    if u128::from(parse_delay_ms(&text)) > millis_max {
        return Err(ReplyCode::PreconditionFailed.because(format_args!(
            "invalid {DELAY_HEADER} '{}': the longest delay is {millis_max} ms",
            text.escape_ascii()
        )));
    }
    Ok(())
}

fn parse_expiration(expiration: &[u8]) -> Result<u64, Exception> {
    let text = String::from_utf8_lossy(expiration);

    let problem = match text.parse::<i128>() {
        // A time to live of 0 means none. With 1 ms, a waiting consumer receives the message, as in RabbitMQ.
        Ok(0) => return Ok(1),
        Ok(number) => match u64::try_from(number) {
            Ok(ms) if ms <= EXPIRATION_MS_MAX => return Ok(ms),
            _ if number < 0 => format!("{{value_negative,{number}}}"),
            _ => format!("{{value_too_large,{number}}}"),
        },
        Err(_) => "no_integer".to_owned(),
    };

    Err(ReplyCode::PreconditionFailed.because(format_args!("invalid expiration '{text}': {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::TableBuilder;

    /// The options of a message with the routing key `route`, the `message_id` `property` and one header.
    fn options(rules: PublishRules, name: &str, value: Value<'_>) -> Result<PublishOptions, Exception> {
        let mut headers = TableBuilder::default();
        headers.push(name, value);

        let properties = Properties {
            headers: Some(headers.table()),
            message_id: Some(b"property"),
            ..Properties::default()
        };
        IncomingMessage { routing_key: b"route", properties, body_bytes: 1 }.options(rules)
    }

    #[test]
    fn plain_exchange_ignores_delays_and_ids() {
        for name in [DELAY_HEADER, "other"] {
            assert_eq!(
                options(PublishRules::default(), name, Value::Integer(5)),
                Ok(PublishOptions::default())
            );
        }
    }

    #[test]
    fn delay_is_a_positive_number_of_at_most_a_year() {
        let rules = PublishRules { has_delays: true, ..PublishRules::default() };
        let delay = |value: Value<'_>| {
            options(rules, DELAY_HEADER, value).map(|_| parse_delay_ms(&value.to_text().unwrap())).ok()
        };

        assert_eq!(delay(Value::Integer(5_001)), Some(5_001));
        assert_eq!(delay(Value::String(b"250")), Some(250));
        assert_eq!(delay(Value::Float(250.0)), Some(250));
        assert_eq!(delay(Value::Integer(-5)), Some(0));
        assert_eq!(delay(Value::String(b"soon")), Some(0));
        assert_eq!(delay(Value::Integer(i64::MAX)), None);
    }

    #[test]
    fn key_header_replaces_the_routing_key() {
        let rules = PublishRules { has_routing_key_as_key: true, ..PublishRules::default() };

        assert_eq!(options(rules, "other", Value::Void).unwrap().key, b"route");
        assert_eq!(options(rules, KEY_HEADER, Value::Integer(7)).unwrap().key, b"7");
    }

    #[test]
    fn only_a_deduplication_window_uses_the_property_message_id() {
        let id = |has_message_id_as_id, name| {
            let rules = PublishRules { has_message_id_as_id, ..PublishRules::default() };
            let options = options(rules, name, Value::String(b"header")).unwrap().options;
            (options.message_id, options.is_id_from_header)
        };

        assert_eq!(id(true, ID_HEADER), (KeyHash::of(b"header"), true));
        assert_eq!(id(true, "other"), (KeyHash::of(b"property"), false));
        assert_eq!(id(false, "other"), (KeyHash::NONE, false));
    }

    #[test]
    fn expiration_must_be_a_number_of_at_most_ten_years() {
        assert_eq!(parse_expiration(b"0"), Ok(1));
        assert_eq!(parse_expiration(b"315360000000"), Ok(EXPIRATION_MS_MAX));

        for invalid in ["", "1.5", "-1", "315360000001"] {
            assert!(parse_expiration(invalid.as_bytes()).is_err(), "{invalid:?}");
        }
    }
}
