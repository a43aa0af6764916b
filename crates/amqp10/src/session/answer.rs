//! Builds the node's own end of a link for the answer to an attach (§2.6.3).
//!
//! A client relies on each field of that terminus, so no field is copied from its request unless the node honours it.

use super::terminus::{self, COPY, MOVE, TEMPORARY_CAPABILITY, VOLATILE_CAPABILITY};
use crate::address;
use crate::codec::{ArrayBuilder, Builder, Field, Outcome, Source, Target, Value};
use bytes::BytesMut;
use quorate_topology::REPLY_ADDRESS_PREFIX;
use quorate_types::QueueName;

/// The outcome of a delivery that a consumer settles without one.
pub(super) const DEFAULT_OUTCOME: Outcome<'static> = Outcome::Released;

/// The node remembers nothing of a link after its detach.
const EXPIRY_POLICY: &str = "link-detach";

/// The source of a consumer. `dynamic_queue` is set if the link has created its queue.
pub(super) fn queue_source<'b>(
    asked: &Source<'_>,
    dynamic_queue: Option<&QueueName>,
    is_stream: bool,
    buffer: &'b mut BytesMut,
) -> Value<'b> {
    let dynamic_address = dynamic_queue.map(|queue| address::of_queue(queue.as_str().as_bytes()));
    let capabilities = dynamic_queue.map(|queue| {
        let is_for_replies = queue.as_str().starts_with(REPLY_ADDRESS_PREFIX);
        ArrayBuilder::symbols([if is_for_replies { VOLATILE_CAPABILITY } else { TEMPORARY_CAPABILITY }])
    });

    let mut filter = Builder::default();
    if let Some((key, value)) = terminus::offset_filter(asked).filter(|_| is_stream) {
        filter.insert(key, value);
    }

    let outcomes = ArrayBuilder::symbols(Outcome::NAMES);
    let source = Source {
        address: dynamic_address.as_deref().or(asked.address),
        expiry_policy: Value::symbol(EXPIRY_POLICY),
        dynamic: dynamic_queue.is_some(),
        distribution_mode: Value::symbol(if is_stream { COPY } else { MOVE }),
        filter: if asked.filter.is_absent() { Value::Null } else { filter.map() },
        default_outcome: Some(DEFAULT_OUTCOME),
        outcomes: outcomes.array(),
        capabilities: capabilities.as_ref().map_or(Value::Null, ArrayBuilder::array),
        ..Source::default()
    };
    source.to_value(buffer)
}

/// The source of the responses to management requests.
pub(super) fn management_source(buffer: &mut BytesMut) -> Value<'_> {
    let address = Some(terminus::MANAGEMENT_ADDRESS);

    Source { address, expiry_policy: Value::symbol(EXPIRY_POLICY), ..Source::default() }.to_value(buffer)
}

/// The target of a publisher, or of management requests.
pub(super) fn target<'b>(asked: &Target<'_>, buffer: &'b mut BytesMut) -> Value<'b> {
    Target { address: asked.address, expiry_policy: Value::symbol(EXPIRY_POLICY), ..Target::default() }
        .to_value(buffer)
}

/// The properties of both management links.
pub(super) fn paired() -> Builder {
    let mut properties = Builder::default();

    properties.insert(Value::symbol("paired"), true);
    properties
}
