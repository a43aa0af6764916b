//! Counts the elements of a request's repeated fields before the request is decoded.
//!
//! An empty element takes two bytes on the wire but up to a hundred in memory, so the message size limit alone does not
//! bound the memory that decoding uses. `build.rs` generates the list of repeated fields from `proto/`, so a new field
//! is counted automatically. Requests between nodes are not counted, because nodes trust each other.

use crate::limits::ELEMENTS_MAX;
use crate::v1;
use quorate_types::Refusal;
use quorate_types::message::protobuf::{Field, Fields, Malformed};
use std::any::TypeId;

/// Describes which fields of a request, or of a message nested in a request, have elements to count.
pub(crate) enum RepeatedFields {
    /// A message. Lists the numbers of the fields that are repeated or contain repeated fields, each with the
    /// description of its content. Empty for content without elements, such as a string.
    Message(&'static [(u64, RepeatedFields)]),
    /// A list of numbers. In the packed encoding, each byte can be an element.
    Numbers,
}

impl RepeatedFields {
    /// The repeated fields of request type `T`. `None` if it has none, in which case decoding needs no limit.
    pub(crate) fn of<T: 'static>() -> Option<Self> {
        Self::of_type(TypeId::of::<T>())
    }

    /// Not generic, so that the table is compiled once.
    fn of_type(wanted: TypeId) -> Option<Self> {
        let requests = include!(concat!(env!("OUT_DIR"), "/repeated_fields.rs"));
        requests.into_iter().find(|(request, _)| *request == wanted).map(|(_, fields)| fields)
    }

    /// Counts the elements in encoded content, including nested elements.
    pub(crate) fn count(&self, content: &[u8]) -> Result<usize, Malformed> {
        let lists = match self {
            Self::Numbers => return Ok(content.len()),
            Self::Message([]) => return Ok(0),
            Self::Message(lists) => lists,
        };
        let mut count = 0;
        for field in Fields::new(content) {
            let Field { number, bytes, .. } = field?;
            if let Some((_, nested)) = lists.iter().find(|(list, _)| *list == number) {
                count += 1 + nested.count(bytes.unwrap_or_default())?;
            }
        }
        Ok(count)
    }
}

/// Whether an encoded request has more elements than any valid request can have. Does not decode the request.
///
/// # Errors
/// `INVALID_ARGUMENT` if counting finds malformed bytes. A short request is not examined.
pub(crate) fn has_too_many_elements<T: 'static>(encoded: &[u8]) -> Result<bool, Refusal> {
    // An element takes at least two bytes, so a short request needs no counting. Packed numbers can take one byte and
    // so exceed the limit here, but each uses at most eight bytes of memory.
    if encoded.len() <= 2 * ELEMENTS_MAX {
        return Ok(false);
    }
    let malformed = |Malformed| Refusal::invalid("the request is malformed");
    RepeatedFields::of::<T>()
        .map_or(Ok(false), |lists| Ok(lists.count(encoded).map_err(malformed)? > ELEMENTS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use v1::backup_part::Part;

    /// Checks that the request that `build` makes is accepted with 10,000 elements and refused with 100,000.
    #[track_caller]
    fn assert_limited<T: Message + 'static>(build: impl Fn(usize) -> T) {
        let is_refused = |count| has_too_many_elements::<T>(&build(count).encode_to_vec());
        assert_eq!((is_refused(10_000), is_refused(100_000)), (Ok(false), Ok(true)));
    }

    #[test]
    fn rows_and_entries_of_a_restore_are_limited() {
        let request = |part| v1::RestorePartRequest {
            part: Some(v1::BackupPart { part: Some(part) }),
            ..Default::default()
        };
        let rows = |count| vec![v1::BackupRow::default(); count];
        let entry = |count| v1::BackupEntry { rows: rows(count), payload: vec![7; 100].into() };
        assert_limited(|count| request(Part::Rows(v1::BackupRows { rows: rows(count) })));
        assert_limited(|count| request(Part::Entries(v1::BackupEntries { entries: vec![entry(1); count] })));
        assert_limited(|count| request(Part::Entries(v1::BackupEntries { entries: vec![entry(count)] })));
    }

    #[test]
    fn update_masks_and_dead_letter_ranges_are_limited() {
        assert_limited(|n| v1::ConfigureTopicRequest { reset: vec![String::new(); n], ..Default::default() });
        assert_limited(|n| v1::ConfigureQueueRequest { reset: vec![String::new(); n], ..Default::default() });
        let ranges = |count| vec![v1::DeadLetterRange::default(); count];
        assert_limited(|n| v1::RedriveDeadLettersRequest { ranges: ranges(n), ..Default::default() });
        assert_limited(|n| v1::DiscardDeadLettersRequest { ranges: ranges(n), ..Default::default() });
    }

    #[test]
    fn numbers_are_limited_in_both_encodings() {
        assert_limited(|count| v1::PeekRequest { states: vec![1; count], ..Default::default() });
        let unpacked = [5 << 3, 1].repeat(100_000);
        assert_eq!(has_too_many_elements::<v1::PeekRequest>(&unpacked), Ok(true));
    }

    #[test]
    fn headers_of_published_messages_are_not_counted() {
        let message = v1::Message { headers: vec![v1::Header::default(); 10], ..Default::default() };
        let message = bytes::Bytes::from(message.encode_to_vec());
        assert_limited(|count| v1::PublishRequest {
            messages: vec![message.clone(); count],
            ..Default::default()
        });
    }
}
