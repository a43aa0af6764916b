//! The conditions of a search among the messages of a queue.

use crate::view::Params;
use quorate_client::{Message, PeekedState};

/// The parameters `text` and `header`. A message must match both, and an absent one matches every message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'a> {
    /// A part of the payload, routing key, key or message ID, of the value of a header or property, or of a dead letter's failure text.
    text: Option<&'a str>,
    /// `NAME` or `NAME=VALUE`, of a header or property.
    header: Option<&'a str>,
}

impl<'a> Search<'a> {
    pub(crate) fn of(params: &'a Params) -> Self {
        Self { text: params.given("text").map(str::trim), header: params.given("header").map(str::trim) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.text.is_none() && self.header.is_none()
    }

    pub(crate) fn matches(&self, message: &Message, state: &PeekedState) -> bool {
        let failure = match state {
            PeekedState::Dead { failure: Some(failure), .. } => failure.as_str(),
            _ => "",
        };

        self.header.is_none_or(|header| message.has_header(header))
            && self.text.is_none_or(|text| failure.contains(text) || message.contains_text(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(query: &str) -> bool {
        let message =
            Message::new(&b"\xff\x00order 42\xfe"[..]).routing_key("web.paid").header("region", "eu=west");
        let state = PeekedState::Dead {
            reason: "rejected".to_owned(),
            failure: Some("card declined".to_owned()),
            dead_lettered_at: Default::default(),
            until: Default::default(),
        };

        Search::of(&Params::default().append(query.as_bytes())).matches(&message, &state)
    }

    #[test]
    fn message_must_contain_the_text_and_have_the_header() {
        for query in [
            "",
            "text=der+42",
            "text=paid",
            "text=west",
            "text=declined",
            "header=region",
            "header=region=eu=west&text=42",
        ] {
            assert!(matches(query), "{query}");
        }
        for query in ["text=43", "header=reg", "header=regions", "header=region=eu", "header=region&text=43"]
        {
            assert!(!matches(query), "{query}");
        }
    }
}
