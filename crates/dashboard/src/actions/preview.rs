//! Binds a confirmation to what it showed.
//!
//! The form carries its [`Preview`]. When it is submitted, the dialog is computed again, and the two previews are compared.

use crate::view::Params;
use crate::visit::Failure;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_client::v1;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// The object of an action, and how much the action would affect.
#[derive(Debug, Default)]
pub(super) struct Preview {
    /// A hash of the identity of the object, and of its relevant properties.
    object: String,
    /// Such as the number of deleted messages, by what is counted. Each may shrink until the action runs.
    amounts: BTreeMap<String, u64>,
}

impl Preview {
    pub(super) fn of(object: &impl Debug) -> Self {
        Self { object: hash(object), amounts: BTreeMap::new() }
    }

    /// Another queue with the same name, or other settings, make this preview outdated.
    pub(super) fn of_queue(queue: &v1::Queue) -> Self {
        Self::of(&(queue.group, queue.id, &queue.declaration))
    }

    /// Like [`Preview::of_queue`].
    pub(super) fn of_topic(topic: &v1::Topic) -> Self {
        Self::of(&(topic.group, topic.id, &topic.declaration))
    }

    /// Adds something else that must stay as it is.
    pub(super) fn and(self, other: &impl Debug) -> Self {
        Self { object: hash(&(self.object, other)), ..self }
    }

    pub(super) fn counting(self, amounts: &[u64]) -> Self {
        amounts.iter().enumerate().fold(self, |preview, (index, amount)| preview.counting_in(&index, *amount))
    }

    /// Adds the amount of one place, such as a queue. A place that was not shown had the amount 0.
    pub(super) fn counting_in(mut self, place: &impl Debug, amount: u64) -> Self {
        self.amounts.insert(hash(place), amount);
        self
    }

    /// The preview that a submitted form carries, if it has one.
    pub(super) fn read(params: &Params) -> Option<Self> {
        let pairs = params.all("shown-amount").filter_map(|text| text.split_once(' '));
        let amounts = pairs.map(|(place, amount)| (place.to_owned(), amount.parse().unwrap_or_default()));

        Some(Self { object: params.find("shown-object")?.to_owned(), amounts: amounts.collect() })
    }

    pub(super) fn write(&self, params: &mut Params) {
        params.push("shown-object", &self.object);
        for (place, amount) in &self.amounts {
            params.push("shown-amount", format!("{place} {amount}"));
        }
    }

    /// Checks that a confirmation of `shown` covers this preview. With `includes_later`, it covers any amount.
    pub(super) fn check_against(&self, shown: &Self, includes_later: bool) -> Result<(), Failure> {
        let confirmed = |place| shown.amounts.get(place).copied().unwrap_or_default();
        let has_grown = self.amounts.iter().any(|(place, amount)| *amount > confirmed(place));

        if self.object != shown.object {
            Err(Failure::Changed)
        } else if has_grown && !includes_later {
            Err(Failure::Grown)
        } else {
            Ok(())
        }
    }
}

/// A hash of all fields of a value, which fits into a URL.
pub(super) fn hash(value: &impl Debug) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, format!("{value:?}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(object: &str, amounts: &[u64], includes_later: bool) -> Result<(), Failure> {
        let mut params = Params::default();
        Preview::of(&"orders").counting(&[100, 2]).write(&mut params);

        Preview::of(&object).counting(amounts).check_against(&Preview::read(&params).unwrap(), includes_later)
    }

    #[test]
    fn confirmation_covers_only_its_object_and_no_more_than_it_showed() {
        assert!(check("orders", &[100, 2], false).is_ok());
        assert!(check("orders", &[0, 0], false).is_ok());
        assert!(matches!(check("orders", &[99, 3], false), Err(Failure::Grown)));
        assert!(matches!(check("orders", &[100, 2, 1], false), Err(Failure::Grown)));
        assert!(matches!(check("other", &[100, 2], false), Err(Failure::Changed)));
    }

    #[test]
    fn later_messages_can_be_included_but_not_another_object() {
        assert!(check("orders", &[600, 2], true).is_ok());
        assert!(matches!(check("other", &[100, 2], true), Err(Failure::Changed)));
    }
}
