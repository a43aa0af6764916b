//! The conditions of a search among the messages of a subscription.

use crate::view::Params;
use quorate_client::{Message, PeekedState};

/// The parameters `text` and `header`. A message must match both, and an absent one matches every message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'a> {
    /// A part of the payload, subject, key or message ID, of the value of a header, or of a dead letter's failure text.
    text: Option<&'a str>,
    /// `NAME` or `NAME=VALUE`.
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

        self.header.is_none_or(|header| has_header(message, header))
            && self.text.is_none_or(|text| failure.contains(text) || has_text(message, text))
    }
}

fn has_header(message: &Message, wanted: &str) -> bool {
    message.headers.iter().any(|(name, value)| match wanted.strip_prefix(name.as_str()) {
        None => false,
        Some("") => true,
        Some(rest) => rest.strip_prefix('=').is_some_and(|wanted| value == wanted.as_bytes()),
    })
}

fn has_text(message: &Message, text: &str) -> bool {
    let fields =
        [&message.payload[..], &message.key[..], message.subject.as_bytes(), message.message_id.as_bytes()];
    let values = message.headers.iter().map(|(_, value)| &value[..]);

    // Binary formats contain text too. `str::contains` takes linear time, whatever the text.
    fields.into_iter().chain(values).flat_map(<[u8]>::utf8_chunks).any(|chunk| chunk.valid().contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(query: &str) -> bool {
        let message =
            Message::new(&b"\xff\x00order 42\xfe"[..]).subject("web.paid").header("region", "eu=west");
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
