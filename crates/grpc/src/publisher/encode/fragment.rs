//! Encodes the messages of one publish as a fragment of an [entry block](quorate_machine::block).

use bytes::Bytes;
use prost::Message as _;
use quorate_machine::block;
use quorate_types::{Parts, Rope};
use quorate_wire::v1;

/// Encodes the given lists of messages of a request, one fragment after the other.
///
/// A message that is not copied keeps the memory of the whole request in use, but only fragments count against the memory budgets.
/// So large messages are left in place only if they make up most of the request. Otherwise all messages are copied.
pub(super) fn encode<'a>(
    request: &v1::PublishRequest,
    lists: impl Iterator<Item = &'a [Bytes]> + Clone,
) -> Rope {
    let sizes = lists.clone().flatten().map(Bytes::len);
    let large_bytes: usize = sizes.filter(|bytes| *bytes >= Parts::SHARED_BYTES_MIN).sum();
    let mut fragments = Parts::default();
    if large_bytes > 0 && 2 * large_bytes >= request.encoded_len() {
        lists.for_each(|messages| block::append_fragment_in_parts(&mut fragments, messages));
    } else {
        let bytes =
            |messages: &[Bytes]| block::fragment_bytes(messages.len(), messages.iter().map(Bytes::len).sum());
        fragments.inline().reserve(lists.clone().map(bytes).sum());
        lists.for_each(|messages| block::append_fragment(fragments.inline(), messages));
    }
    fragments.into()
}
