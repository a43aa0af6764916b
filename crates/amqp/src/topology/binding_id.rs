//! Names a stored binding. Its arguments cannot do that, because they are listed as JSON, which loses binary values.

use quorate_topology::Binding;
use quorate_types::Selector;
use std::fmt;
use xxhash_rust::xxh3::xxh3_128;

/// Tells apart the bindings that have the same ends and the same key. It is empty if a binding has no arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindingId(Option<u128>);

impl BindingId {
    /// The ID of the binding with this condition. It is the same on every node.
    pub fn of(selector: &Selector) -> Self {
        let has_arguments = !Binding::arguments_of(selector).is_empty();

        Self(has_arguments.then(|| xxh3_128(serde_json::json!(selector).to_string().as_bytes())))
    }

    /// Reads the text of an ID.
    pub fn parse(text: &str) -> Option<Self> {
        let id = Self(u128::from_str_radix(text, 16).ok());

        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for BindingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |hash| write!(f, "{hash:032x}"))
    }
}
