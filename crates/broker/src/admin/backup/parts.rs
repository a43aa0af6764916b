//! Converts a virtual host's backup to parts, the protobuf messages in which it is sent and stored in a file, and
//! converts parts back to restore steps.

use bytes::Bytes;
use quorate_machine::{
    ContentHash, EncodedRow, ExtractedEntry, RestoreEntry, RestoreStep, RestoreToken, VhostBackup,
    VhostHeader,
};
use quorate_types::{Millis, Parts, Refusal, Rope};
use quorate_wire::v1::{self, backup_part::Part};

/// Target size of a part. A restore writes each part as one log entry, and the part must fit well within the message
/// size that a client accepts.
const PART_BYTES: usize = 1 << 20;
/// Maximum number of rows in a part. Each row is a state change when the part is restored, and the work of one log
/// entry must be bounded.
const PART_ROWS: usize = 1_000;

pub(crate) fn header_part(backup: &VhostBackup) -> Part {
    let head = &backup.header;
    let state = backup.state();
    let counters = || state.all_queue_stats().map(|queue| queue.counters);

    Part::Header(v1::BackupHeader {
        machine_version: backup.version,
        now_ms: head.now.get(),
        term: backup.log_id.term,
        index: backup.log_id.index,
        last_topic: head.last_topic,
        last_queue: head.last_queue,
        last_binding: head.last_binding,
        producers: head.producers,
        queues: counters().count() as u64,
        queued_messages: counters().map(|counters| counters.unsettled() + counters.dead).sum(),
        stored_messages: state.oldest_topic_stats(usize::MAX).iter().map(|topic| topic.messages).sum(),
    })
}

pub(crate) fn trailer_part(hash: ContentHash) -> Part {
    Part::Trailer(v1::BackupTrailer { content_hash: hash_to_proto(hash) })
}

pub(crate) fn hash_to_proto(hash: ContentHash) -> Bytes {
    Bytes::copy_from_slice(&hash.to_bytes())
}

pub(crate) fn rows_parts(rows: Vec<EncodedRow>) -> impl Iterator<Item = Part> {
    let chunks = split_into_parts(rows, |row| (row.key.len() + row.value.len(), 1));
    chunks.into_iter().map(|rows| Part::Rows(v1::BackupRows { rows: rows_to_proto(rows) }))
}

pub(crate) fn entries_parts(entries: Vec<ExtractedEntry>) -> impl Iterator<Item = Part> {
    let to_proto = |ExtractedEntry { rows, payload }| v1::BackupEntry { rows: rows_to_proto(rows), payload };
    let chunks = split_into_parts(entries, |entry| (entry.payload.len(), entry.rows.len()));
    chunks.into_iter().map(move |chunk| {
        Part::Entries(v1::BackupEntries { entries: chunk.into_iter().map(to_proto).collect() })
    })
}

/// Splits items into chunks within `PART_BYTES` and `PART_ROWS`. An item above these limits gets its own chunk. `size`
/// returns an item's number of bytes and of rows.
fn split_into_parts<T>(items: Vec<T>, size: impl Fn(&T) -> (usize, usize)) -> Vec<Vec<T>> {
    let mut chunks: Vec<Vec<T>> = Vec::new();
    let mut room = (0, 0);
    for item in items {
        let (bytes, rows) = size(&item);
        match chunks.last_mut() {
            Some(chunk) if bytes <= room.0 && rows <= room.1 => {
                room = (room.0 - bytes, room.1 - rows);
                chunk.push(item);
            }
            _ => {
                room = (PART_BYTES.saturating_sub(bytes), PART_ROWS.saturating_sub(rows));
                chunks.push(vec![item]);
            }
        }
    }
    chunks
}

fn rows_to_proto(rows: Vec<EncodedRow>) -> Vec<v1::BackupRow> {
    rows.into_iter().map(|row| v1::BackupRow { key: row.key.into(), value: row.value }).collect()
}

/// Converts a part to its restore step and the payloads for the entry block.
///
/// # Errors
/// `INVALID_ARGUMENT` if the part is invalid.
pub(crate) fn parse_part(part: v1::BackupPart) -> Result<(RestoreStep, Rope), Refusal> {
    match part.part {
        Some(Part::Header(head)) => Ok((RestoreStep::Begin(parse_header(&head)), Rope::new())),
        Some(Part::Rows(rows)) => Ok((RestoreStep::Rows(parse_rows(rows.rows)), Rope::new())),
        Some(Part::Entries(entries)) => {
            let mut payload = Parts::default();
            let mut steps = Vec::with_capacity(entries.entries.len());
            for entry in entries.entries {
                let fragment_bytes = u32::try_from(entry.payload.len())
                    .map_err(|_| invalid_restore("a payload is too large"))?;
                payload.put(&entry.payload);
                steps.push(RestoreEntry { rows: parse_rows(entry.rows), fragment_bytes });
            }
            Ok((RestoreStep::Blocks(steps), payload.into()))
        }
        Some(Part::Trailer(_)) => Ok((RestoreStep::End, Rope::new())),
        None => Err(invalid_restore("this version does not know the kind of the part")),
    }
}

fn parse_header(head: &v1::BackupHeader) -> VhostHeader {
    VhostHeader {
        now: Millis::new(head.now_ms),
        last_topic: head.last_topic,
        last_queue: head.last_queue,
        last_binding: head.last_binding,
        producers: head.producers,
    }
}

fn parse_rows(rows: Vec<v1::BackupRow>) -> Vec<EncodedRow> {
    rows.into_iter().map(|row| EncodedRow { key: row.key.into(), value: row.value }).collect()
}

/// Parses the token that identifies a restore.
///
/// # Errors
/// `INVALID_ARGUMENT` if the token is not 16 bytes long.
pub(crate) fn parse_restore_token(token: &[u8]) -> Result<RestoreToken, Refusal> {
    token.try_into().map_err(|_| invalid_restore("the token must be 16 bytes long"))
}

pub(crate) fn invalid_restore(what: &str) -> Refusal {
    Refusal::invalid(format!("invalid restore request: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_round_trip_to_restore_steps() {
        let row = |n: u8, bytes: usize| EncodedRow { key: vec![n; 9], value: vec![n; bytes].into() };
        let rows: Vec<EncodedRow> = (0..9).map(|n| row(n, PART_BYTES / 4)).collect();
        let parts: Vec<Part> = rows_parts(rows.clone()).collect();
        assert!(parts.len() > 2);
        let mut back = Vec::new();
        for part in parts {
            let (step, payload) = parse_part(v1::BackupPart { part: Some(part) }).unwrap();
            let RestoreStep::Rows(rows) = step else { panic!("{step:?}") };
            assert!(payload.is_empty());
            back.extend(rows);
        }
        assert_eq!(back, rows);
        let cut = |n: u8| ExtractedEntry { rows: vec![row(n, 5)], payload: vec![n; 7].into() };
        let parts: Vec<Part> = entries_parts((0..3).map(cut).collect()).collect();
        let (step, payload) = parse_part(v1::BackupPart { part: parts.into_iter().next() }).unwrap();
        let RestoreStep::Blocks(entries) = step else { panic!("{step:?}") };
        assert_eq!((entries.len(), entries[2].fragment_bytes, payload.len()), (3, 7, 21));
    }

    #[test]
    fn rows_per_part_are_limited() {
        let rows = vec![EncodedRow { key: vec![1], value: vec![2].into() }; 2 * PART_ROWS + 1];
        assert_eq!(rows_parts(rows).count(), 3);
    }

    #[test]
    fn invalid_parts_and_tokens_are_refused() {
        assert!(parse_part(v1::BackupPart { part: None }).is_err());
        assert!(parse_restore_token(&[1; 15]).is_err() && parse_restore_token(&[1; 16]).is_ok());
    }
}
