//! Replaces `{username}`, `{vhost}` and `{client_id}` in the patterns of grants and topic permissions.

use quorate_types::{Filter, NamePattern};
use std::borrow::Cow;

/// The wildcards and level separators of AMQP and MQTT. With one of them, the client ID `#` could subscribe to the topics of all
/// devices, and the client ID `a.b` to some topics of the device `a`.
const SPECIAL_CHARACTERS: [char; 5] = ['.', '/', '*', '+', '#'];

/// Replaces a variable that has no usable value. No valid name or routing key contains a control character.
const NO_MATCH: &str = "\0";

/// The values of the variables for one caller in one virtual host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variables<'a> {
    pub(super) user: &'a str,
    /// With `None`, `{vhost}` is not replaced.
    pub(super) vhost: Option<&'a str>,
    pub(super) client_id: Option<&'a str>,
}

impl Variables<'_> {
    /// Replaces the variables of a regular expression with literal text.
    pub(super) fn in_regex<'t>(&self, regex: &'t str) -> Cow<'t, str> {
        self.replace(regex, |value| fancy_regex::escape(value).into_owned())
    }

    /// Replaces the variables of a filter. `None` if the result could match no name.
    pub(super) fn in_filter(&self, filter: &Filter) -> Option<Filter> {
        match self.replace(filter.as_str(), str::to_owned) {
            Cow::Borrowed(_) => Some(filter.clone()),
            Cow::Owned(text) => Filter::new(filter.kind(), &text).ok(),
        }
    }

    pub(super) fn in_pattern(&self, pattern: &NamePattern) -> NamePattern {
        match pattern {
            NamePattern::Regex(regex) => NamePattern::Regex(self.in_regex(regex).into_owned()),
            NamePattern::Filter(filter) => {
                self.in_filter(filter).map_or(NamePattern::Regex(String::new()), NamePattern::Filter)
            }
        }
    }

    /// Reads the text once, so a value that looks like a variable stays as it is.
    fn replace<'t>(&self, text: &'t str, quote: fn(&str) -> String) -> Cow<'t, str> {
        let mut parts = text.split('{');
        let Some(start) = parts.next().filter(|start| start.len() < text.len()) else { return text.into() };

        let mut replaced = start.to_owned();
        for part in parts {
            match part.split_once('}').and_then(|(name, rest)| Some((self.value(name)?, rest))) {
                Some((value, rest)) => replaced.extend([quote(value).as_str(), rest]),
                None => replaced.extend(["{", part]),
            }
        }
        replaced.into()
    }

    /// `None` if there is no variable with this name.
    fn value(&self, name: &str) -> Option<&str> {
        let value = match (name, self.vhost) {
            ("vhost", Some("/")) => return Some("/"),
            ("vhost", Some(virtual_host)) => virtual_host,
            ("username", _) => self.user,
            ("client_id", _) => self.client_id.unwrap_or_default(),
            _ => return None,
        };

        Some(if value.is_empty() || value.contains(SPECIAL_CHARACTERS) { NO_MATCH } else { value })
    }
}
