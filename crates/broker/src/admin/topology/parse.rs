//! Converts the fields of `quorate.v1.Admin` requests to the types of the state machine. Names, filters and enum values
//! are checked here.

use quorate_machine::Start;
use quorate_types::message::{Header, HeaderValue};
use quorate_types::{HeaderMatch, MatchRule, Millis, Refusal, Selector};
use quorate_wire as wire;
use quorate_wire::v1;
use serde_json::Value as Json;

/// Parses the routing key filter and header conditions of a binding.
///
/// # Errors
/// `INVALID_ARGUMENT` if the filter or the header conditions are invalid.
pub(crate) fn parse_selector(binding: &v1::Binding) -> Result<Selector, Refusal> {
    let filter = wire::filter(&binding.filter, binding.filter_kind)?;
    Ok(Selector {
        filter,
        headers: binding.headers.as_ref().map(parse_header_match).transpose()?,
        arguments: parse_arguments(&binding.arguments)?,
    })
}

/// Like [`parse_selector`], for a binding between topics.
pub(crate) fn parse_topic_selector(binding: &v1::TopicBinding) -> Result<Selector, Refusal> {
    parse_selector(&binding.condition())
}

fn parse_arguments(text: &str) -> Result<Box<str>, Refusal> {
    let max = Selector::ARGUMENTS_BYTES_MAX;

    match (text.len() <= max).then(|| serde_json::from_str(text)) {
        _ if text.is_empty() => Ok(Box::default()),
        Some(Ok(arguments @ Json::Object(_))) => Ok(arguments.to_string().into()),
        _ => Err(Refusal::invalid(format!(
            "the arguments of a binding must be a JSON object of at most {max} bytes"
        ))),
    }
}

fn parse_header_match(
    v1::HeaderMatch { rule, headers, names, json_headers }: &v1::HeaderMatch,
) -> Result<HeaderMatch, Refusal> {
    let rule = match v1::MatchRule::try_from(*rule) {
        Ok(v1::MatchRule::Unspecified | v1::MatchRule::All) => MatchRule::All,
        Ok(v1::MatchRule::Any) => MatchRule::Any,
        Err(_) => {
            return Err(Refusal::invalid(format!("unknown header match rule {rule}: choose all or any")));
        }
    };

    let strings = headers.iter().map(|header| Header::string(&header.name, &header.value));
    let names = names.iter().map(|name| Header { name: name.into(), value: HeaderValue::Any });
    let others = json_headers.iter().map(parse_json_header).collect::<Result<Vec<_>, _>>()?;

    HeaderMatch::new(rule, strings.chain(names).chain(others)).map_err(Refusal::invalid)
}

fn parse_json_header(v1::Header { name, value }: &v1::Header) -> Result<Header<'_>, Refusal> {
    let max = HeaderMatch::BYTES_MAX;
    let json = (value.len() <= max).then(|| serde_json::from_slice(value).ok()).flatten();

    let value = match json {
        None => {
            return Err(Refusal::invalid(format!("the header {name:?} needs JSON of at most {max} bytes")));
        }
        Some(Json::Null) => HeaderValue::Any,
        Some(Json::String(text)) => HeaderValue::String(text.into_bytes().into()),
        Some(other) => HeaderValue::Json(other.to_string().into_bytes().into()),
    };
    Ok(Header { name: name.into(), value })
}

pub(crate) fn parse_start(start: Option<v1::Start>) -> Start {
    match start.and_then(|start| start.from) {
        None => Start::Latest,
        Some(v1::start::From::Offset(offset)) => Start::Offset(offset),
        Some(v1::start::From::TimeMs(ms)) => Start::Time(Millis::new(ms)),
    }
}

/// Parses the target of a seek. No target means the end of the topics.
pub(crate) fn parse_seek(to: Option<v1::seek_queue_request::To>) -> Start {
    match to {
        None => Start::Latest,
        Some(v1::seek_queue_request::To::Offset(offset)) => Start::Offset(offset),
        Some(v1::seek_queue_request::To::TimeMs(ms)) => Start::Time(Millis::new(ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::convert::binding_to_proto;
    use super::*;
    use quorate_machine::BindingView;
    use quorate_types::Filter;
    use quorate_types::message::Value;

    #[test]
    fn binding_selector_round_trips() {
        let filters = [Filter::pattern(""), Filter::exact("a*"), Filter::all("k")].map(Result::unwrap);
        let pairs = [
            Header::string("k", &[0, 255]),
            Header::from_amqp(b"k", Value::Integer(1)),
            Header::from_amqp(b"j", Value::Void),
        ];
        let header_match =
            [MatchRule::All, MatchRule::Any].map(|rule| HeaderMatch::new(rule, pairs.clone()).ok());
        for (filter, headers) in filters.into_iter().zip([None].into_iter().chain(header_match)) {
            let selector = Selector { filter, headers, arguments: Box::default() };
            let view = BindingView {
                topic: wire::topic("t").unwrap(),
                queue: wire::queue("s").unwrap(),
                selector: selector.clone(),
            };
            assert_eq!(parse_selector(&binding_to_proto(&view)), Ok(selector));
        }
        let rule =
            |rule| v1::HeaderMatch { rule, headers: vec![v1::Header::default()], ..Default::default() };
        for headers in [
            rule(9),
            rule(0),
            v1::HeaderMatch {
                json_headers: vec![v1::Header { name: "k".into(), value: "{".into() }],
                ..Default::default()
            },
        ] {
            let wrong = v1::Binding { headers: Some(headers), ..Default::default() };
            assert!(parse_selector(&wrong).is_err());
        }
    }
}
