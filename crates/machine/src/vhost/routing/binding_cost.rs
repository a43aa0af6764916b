//! The cost of bindings, in memory and for each message. One user chooses the bindings, and the publishes of others pay for them.

use super::Router;
use super::routing_key_index::path;
use super::shapes::has_fixed_shape;
use crate::codec;
use crate::context::Context;
use crate::op_error::Limit;

use quorate_types::Selector;

/// The memory of a binding without its texts, and of one node in a trie of words or of headers.
const BINDING_BYTES: u64 = 400;
const WORD_BYTES: u64 = 130;
const HEADER_BYTES: u64 = 400;

/// A routing key matches few of the patterns that have at most this many wildcards, and at most one `#` before their end.
const SIMPLE_WILDCARDS_MAX: usize = 4;

/// In a longer pattern, even two wildcards have too many possible places.
const SIMPLE_WORDS_MAX: usize = 12;

/// A search can visit each word from the first `#` on once for each word of the routing key, in every topic that a message reaches.
const SIMPLE_FLOATING_WORDS_MAX: usize = 4;

/// The most words in all other patterns of a virtual host. Even if all of them match, a routing key of 80 words can be routed.
pub(crate) const COMPLEX_WORDS_MAX: u64 = 50_000;

/// The cost of one binding, or the sum for several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BindingCost {
    pub(crate) memory_bytes: u64,
    /// The words of patterns before their first `#`. A search visits each at most once. Patterns that are counted
    /// by their [shapes](super::shapes) are left out, here and in the next field.
    pub(super) fixed_words: u64,
    /// The other words of patterns. A search can visit each of them for each word of the routing key.
    pub(super) floating_words: u64,
    /// See [`COMPLEX_WORDS_MAX`].
    pub(crate) complex_words: u64,
}

impl BindingCost {
    pub(crate) fn of(selector: &Selector) -> Self {
        let filter = &selector.filter;
        let words = if filter.matches_all() || filter.is_literal() { Vec::new() } else { path(filter) };
        let fixed = words.iter().take_while(|word| **word != "#").count();

        let wildcards = words.iter().filter(|word| matches!(**word, "*" | "#")).count();
        let inner_hashes = words.iter().rev().skip(1).filter(|word| **word == "#").count();
        let is_complex = wildcards > SIMPLE_WILDCARDS_MAX
            || inner_hashes > 1
            || words.len() - fixed > SIMPLE_FLOATING_WORDS_MAX
            || (wildcards > 1 && words.len() > SIMPLE_WORDS_MAX);

        // The index can hold the pattern once for each header.
        let headers = selector.headers.as_ref().map_or(0, |condition| condition.headers().count() as u64);
        let copies = headers.max(1);
        let nodes = copies * words.len() as u64;
        let text_bytes = 2 * codec::encoded_len(selector) as u64;
        let searched_copies = if headers == 0 && has_fixed_shape(&words) { 0 } else { copies };

        Self {
            memory_bytes: BINDING_BYTES + text_bytes + nodes * WORD_BYTES + headers * HEADER_BYTES,
            fixed_words: searched_copies * fixed as u64,
            floating_words: searched_copies * (words.len() - fixed) as u64,
            complex_words: if is_complex { nodes } else { 0 },
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.memory_bytes += other.memory_bytes;
        self.fixed_words += other.fixed_words;
        self.floating_words += other.floating_words;
        self.complex_words += other.complex_words;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.memory_bytes -= other.memory_bytes;
        self.fixed_words -= other.fixed_words;
        self.floating_words -= other.floating_words;
        self.complex_words -= other.complex_words;
    }
}

impl Router<'_> {
    /// Refuses new bindings that could make a single message too expensive to route.
    pub(crate) fn check_binding_cost<'a>(
        &self,
        new: impl Iterator<Item = &'a Selector>,
        ctx: &mut Context,
    ) -> Result<(), Limit> {
        let added: u64 = new.map(|selector| BindingCost::of(selector).complex_words).sum();
        if added == 0 {
            return Ok(());
        }

        ctx.count_steps(self.topics.len() as u64);
        let existing: u64 = self.topics.values().map(|topic| topic.binding_index().cost.complex_words).sum();
        if existing + added > COMPLEX_WORDS_MAX {
            Err(Limit::ComplexPatterns { max: COMPLEX_WORDS_MAX })
        } else {
            Ok(())
        }
    }
}
