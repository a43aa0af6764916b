//! [`TopicFilter`]: the text with which an MQTT client subscribes.

use super::topic_path::{check_text, to_routing_key};
use super::{MqttNameError, SHARE_PREFIX, TopicPath};
use crate::{Filter, NAME_BYTES_MAX, QueueName, text};
use smol_str::SmolStr;
use xxhash_rust::xxh3::xxh3_128;

/// A topic filter (§4.7), or a shared subscription `$share/GROUP/FILTER` (§4.8.2). Cheap to clone.
///
/// `+` matches one level, and a final `#` matches any number. The group and the filter each have at most 255 bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicFilter(SmolStr);

text::checked!(TopicFilter, MqttNameError);

impl TopicFilter {
    /// The start of the text of a shared subscription.
    pub const SHARED: &'static str = "$share/";

    /// Checks and wraps a filter.
    ///
    /// # Errors
    /// [`MqttNameError`] with the first rule that the text breaks.
    pub fn parse(text: &str) -> Result<Self, MqttNameError> {
        let mut pattern = text;

        if let Some(shared) = text.strip_prefix(Self::SHARED) {
            let (group, rest) = shared.split_once('/').ok_or(MqttNameError::ShareName)?;
            if group.is_empty() || rest.is_empty() || group.contains(['+', '#']) {
                return Err(MqttNameError::ShareName);
            }
            check_text(group, NAME_BYTES_MAX)?;
            pattern = rest;
        }
        check_text(pattern, NAME_BYTES_MAX)?;

        let has_inner_hash = pattern.strip_suffix('#').unwrap_or(pattern).contains('#');
        if has_inner_hash || pattern.split('/').any(|level| level.len() > 1 && level.contains(['+', '#'])) {
            return Err(MqttNameError::Wildcard);
        }
        Ok(Self(text.into()))
    }

    /// The group, if this is a shared subscription.
    pub fn group(&self) -> Option<&str> {
        Some(self.shared_parts()?.0)
    }

    /// The filter without `$share/GROUP/`.
    pub fn pattern(&self) -> &str {
        self.shared_parts().map_or(self.as_str(), |(_, pattern)| pattern)
    }

    /// Whether the filter can match more than one name.
    pub fn has_wildcards(&self) -> bool {
        self.pattern().contains(['+', '#'])
    }

    /// The binding in [`super::TOPIC`]. It can match more than the filter: names that begin with `$`, and any level where
    /// the filter has the text `*`.
    pub fn binding(&self) -> Filter {
        Filter::from_pattern(to_routing_key(&self.pattern().replace('+', "*")))
    }

    /// The queue of a shared subscription. A hash stands for a long text.
    pub fn share_queue(&self) -> Option<QueueName> {
        let shared = self.as_str().strip_prefix(Self::SHARED)?;

        QueueName::parse(&format!("{SHARE_PREFIX}{shared}"))
            .or_else(|_| QueueName::parse(&format!("{SHARE_PREFIX}{:x}", xxh3_128(shared.as_bytes()))))
            .ok()
    }

    /// Whether the filter matches a name. A wildcard in the first level matches no name that begins with `$` (§4.7.2).
    pub fn matches(&self, name: &TopicPath) -> bool {
        let pattern = self.pattern();
        if name.as_str().starts_with('$') && pattern.starts_with(['+', '#']) {
            return false;
        }

        let mut levels = name.as_str().split('/');
        for wanted in pattern.split('/') {
            if wanted == "#" {
                return true;
            }
            if levels.next().is_none_or(|level| wanted != "+" && wanted != level) {
                return false;
            }
        }
        levels.next().is_none()
    }

    fn shared_parts(&self) -> Option<(&str, &str)> {
        self.as_str().strip_prefix(Self::SHARED)?.split_once('/')
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn filters_match_as_in_the_specification() {
        for (filter, name, expected) in [
            ("sport/#", "sport", true),
            ("sport/+", "sport", false),
            ("sport/+", "sport/", true),
            ("+/+", "/finance", true),
            ("+", "/finance", false),
            ("#", "$SYS/a", false),
            ("$SYS/#", "$SYS/a", true),
            ("a/*", "a/b", false),
            ("$share/workers/a/+", "a/b", true),
        ] {
            let is_match = TopicFilter::parse(filter).unwrap().matches(&TopicPath::parse(name).unwrap());
            assert_eq!(is_match, expected, "{filter} {name}");
        }
    }

    #[test]
    fn misplaced_wildcards_and_incomplete_shares_are_refused() {
        for text in ["a/#/b", "#/#", "a#", "a/+b"] {
            assert_eq!(TopicFilter::parse(text), Err(MqttNameError::Wildcard), "{text}");
        }
        for text in ["$share/a", "$share//a", "$share/+/a", "$share/a/"] {
            assert_eq!(TopicFilter::parse(text), Err(MqttNameError::ShareName), "{text}");
        }
    }

    proptest! {
        #[test]
        fn binding_matches_whatever_the_filter_matches(filter in "[a/.*+#]{1,6}", name in "[a/.*]{1,6}") {
            let name = TopicPath::parse(&name).unwrap();

            if let Ok(filter) = TopicFilter::parse(&filter) && filter.matches(&name) {
                prop_assert!(filter.binding().matches(name.routing_key().as_str()));
            }
        }
    }
}
