//! Matches confirms with publishes.

use super::Confirm;
use std::collections::VecDeque;

/// The publishes of one channel that have no confirm yet, each with a value of the caller.
#[derive(Debug)]
pub struct Unconfirmed<T> {
    /// Ordered by tag. RabbitMQ can confirm publishes out of order, so there can be gaps.
    publishes: VecDeque<Publish<T>>,
    last_tag: u64,
}

#[derive(Debug)]
struct Publish<T> {
    tag: u64,
    value: T,
}

impl<T> Default for Unconfirmed<T> {
    fn default() -> Self {
        Self { publishes: VecDeque::new(), last_tag: 0 }
    }
}

impl<T> Unconfirmed<T> {
    /// Records the channel's next publish. Call it once for each publish after `confirm.select`.
    pub fn push(&mut self, value: T) {
        self.last_tag += 1;
        self.publishes.push_back(Publish { tag: self.last_tag, value });
    }

    /// Removes the publishes that `confirm` refers to, and returns their values in order.
    pub fn resolve(&mut self, confirm: Confirm) -> impl ExactSizeIterator<Item = T> {
        let end = self.publishes.partition_point(|publish| publish.tag <= confirm.tag);
        let start = if confirm.multiple {
            0
        } else {
            self.publishes.partition_point(|publish| publish.tag < confirm.tag)
        };

        self.publishes.drain(start..end).map(|publish| publish.value)
    }

    /// Returns the values of all publishes in order.
    pub fn into_values(self) -> impl Iterator<Item = T> {
        self.publishes.into_iter().map(|publish| publish.value)
    }

    /// The number of publishes without a confirm.
    pub fn len(&self) -> usize {
        self.publishes.len()
    }

    /// Whether every publish has a confirm.
    pub fn is_empty(&self) -> bool {
        self.publishes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(unconfirmed: &mut Unconfirmed<char>, tag: u64, multiple: bool) -> String {
        unconfirmed.resolve(Confirm { channel: 1, tag, multiple, is_ack: true }).collect()
    }

    #[test]
    fn each_publish_is_resolved_once_in_any_order() {
        let mut unconfirmed = Unconfirmed::default();
        "abcde".chars().for_each(|value| unconfirmed.push(value));

        assert_eq!(resolve(&mut unconfirmed, 2, false), "b");
        assert_eq!(resolve(&mut unconfirmed, 2, false), "");
        assert_eq!(resolve(&mut unconfirmed, 4, true), "acd");
        assert_eq!(String::from_iter(unconfirmed.into_values()), "e");
    }
}
