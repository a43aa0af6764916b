//! Converts the fields of `quorate.v1.Admin` requests to the types of the state machine. Names, filters and enum values
//! are checked here. The module `settings` converts the settings of topics and subscriptions.

use quorate_machine::{SeekTo, Start};
use quorate_types::{HeaderMatch, MatchRule, Millis, Refusal, Selector};
use quorate_wire as wire;
use quorate_wire::v1;

/// Parses the subject filter and header conditions of a binding.
///
/// # Errors
/// `INVALID_ARGUMENT` if the filter or the header conditions are invalid.
pub(crate) fn parse_selector(binding: &v1::Binding) -> Result<Selector, Refusal> {
    let filter = wire::filter(&binding.filter, binding.filter_kind)?;
    Ok(Selector { filter, headers: binding.headers.as_ref().map(parse_header_match).transpose()? })
}

fn parse_header_match(
    v1::HeaderMatch { rule, headers, names }: &v1::HeaderMatch,
) -> Result<HeaderMatch, Refusal> {
    let rule = match v1::MatchRule::try_from(*rule) {
        Ok(v1::MatchRule::Unspecified | v1::MatchRule::All) => MatchRule::All,
        Ok(v1::MatchRule::Any) => MatchRule::Any,
        Err(_) => {
            return Err(Refusal::invalid(format!("unknown header match rule {rule}: choose all or any")));
        }
    };
    let pairs = headers.iter().map(|header| (header.name.clone(), header.value.clone()));
    let condition = if names.is_empty() {
        HeaderMatch::new(rule, pairs)
    } else {
        HeaderMatch::with_names(rule, pairs, names.clone())
    };

    condition.map_err(Refusal::invalid)
}

pub(crate) fn parse_start(start: Option<v1::Start>) -> Start {
    match start.and_then(|start| start.from) {
        None => Start::Latest,
        Some(v1::start::From::Offset(offset)) => Start::Offset(offset),
        Some(v1::start::From::TimeMs(ms)) => Start::Time(Millis::new(ms)),
    }
}

/// Parses the target of a seek. No target means the end of the topics.
///
/// # Errors
/// `INVALID_ARGUMENT` if the name of the mark is invalid.
pub(crate) fn parse_seek(to: Option<&v1::seek_subscription_request::To>) -> Result<SeekTo, Refusal> {
    use v1::seek_subscription_request::To;
    Ok(match to {
        None => SeekTo::Start(Start::Latest),
        Some(To::Offset(offset)) => SeekTo::Start(Start::Offset(*offset)),
        Some(To::TimeMs(ms)) => SeekTo::Start(Start::Time(Millis::new(*ms))),
        Some(To::Mark(name)) => SeekTo::Mark(wire::mark(name)?),
    })
}

#[cfg(test)]
mod tests {
    use super::super::convert::binding_to_proto;
    use super::*;
    use bytes::Bytes;
    use quorate_machine::BindingView;
    use quorate_types::Filter;

    #[test]
    fn binding_selector_round_trips() {
        let filters = [Filter::pattern(""), Filter::exact("a*"), Filter::all("k")].map(Result::unwrap);
        let pairs = [("k".to_owned(), Bytes::from_static(&[0, 255])), ("j".to_owned(), Bytes::new())];
        let header_match =
            [MatchRule::All, MatchRule::Any].map(|rule| HeaderMatch::new(rule, pairs.clone()).ok());
        for (filter, headers) in filters.into_iter().zip([None].into_iter().chain(header_match)) {
            let selector = Selector { filter, headers };
            let view = BindingView {
                topic: wire::topic("t").unwrap(),
                subscription: wire::subscription("s").unwrap(),
                selector: selector.clone(),
            };
            assert_eq!(parse_selector(&binding_to_proto(&view)), Ok(selector));
        }
        let rule = |rule| v1::HeaderMatch { rule, headers: vec![v1::Header::default()], names: Vec::new() };
        for headers in [rule(9), rule(0), v1::HeaderMatch::default()] {
            let wrong = v1::Binding { headers: Some(headers), ..Default::default() };
            assert!(parse_selector(&wrong).is_err());
        }
    }
}
