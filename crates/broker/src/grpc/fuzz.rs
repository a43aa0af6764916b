//! Fuzz targets for the requests of clients and other nodes: see docs/development/fuzzing.md.

use crate::admin::access::{grant, grant_to_proto};
use crate::admin::backup::parts::{parse_part, parse_restore_token};
use crate::admin::topology::parse::{parse_seek, parse_selector, parse_start};
use crate::admin::topology::settings::{
    parse_subscription_config, parse_topic_config, subscription_config_to_proto, topic_config_to_proto,
};
use crate::grpc::consumer::{parse_consumer_token, settlements};
use crate::peers::forward::check_operation;
use bytes::Bytes;
use prost::Message;
use quorate_fuzz::{InputStats, Source, peak_bytes, run};
use quorate_machine::{Envelope, Publish, Publishes, RestoreStep, ShardOp, block, entry};
use quorate_types::Refusal;
use quorate_wire::v1;
use quorate_wire::v1::backup_part::Part;
use quorate_wire::v1::seek_subscription_request::To;

/// Generates a message of type `T` with arbitrary fields.
fn any<T: Message + Default>(source: &mut Source<'_>) -> T {
    let bytes = source.protobuf_message(|bytes| T::decode(bytes).is_ok());
    T::decode(&bytes[..]).unwrap()
}

fn record_result<T>(seen: &InputStats, read: &Result<T, Refusal>) {
    seen.count_damaged(read.is_ok());
    if read.is_ok() {
        seen.count_valid();
    }
}

#[test]
fn fuzz_admin_request() {
    run!(|source, seen| {
        match source.byte() % 6 {
            0 => {
                let read = parse_topic_config(Some(any(source)));
                record_result(seen, &read);
                if let Ok(read) = read {
                    assert_eq!(parse_topic_config(Some(topic_config_to_proto(&read))), Ok(read));
                }
            }
            1 => {
                let read = parse_subscription_config(Some(any(source)));
                record_result(seen, &read);
                if let Ok(read) = read {
                    // Compare the messages, because the `when_full` policy of an unlimited backlog does not survive the
                    // round trip.
                    let message = subscription_config_to_proto(&read);
                    let again = parse_subscription_config(Some(message.clone()))
                        .map(|read| subscription_config_to_proto(&read));
                    assert_eq!(again, Ok(message));
                }
            }
            2 => record_result(seen, &parse_selector(&any::<v1::Binding>(source))),
            3 => {
                let to = any::<v1::SeekSubscriptionRequest>(source).to.unwrap_or(To::Mark(source.text()));
                record_result(seen, &parse_seek(Some(&to)));
                parse_start(Some(any(source)));
            }
            4 => {
                let read = grant(&any::<v1::Grant>(source));
                record_result(seen, &read);
                if let Ok(read) = read {
                    assert_eq!(grant(&grant_to_proto(&read)), Ok(read));
                }
            }
            _ => {
                let name_regex = (source.below(2) == 0).then(|| source.text());
                let given = v1::Grant {
                    permissions: vec!["publish".to_owned()],
                    namespace: source.text(),
                    name_filter: if name_regex.is_some() { String::new() } else { source.text() },
                    name_regex,
                };
                record_result(seen, &grant(&given));
            }
        }
    });
}

#[test]
fn fuzz_settle() {
    run!(|source, seen| {
        let given: Vec<v1::Settlement> = (0..source.below(4)).map(|_| any(source)).collect();
        let read = settlements(&given);
        record_result(seen, &read);
        if let Ok(read) = read {
            assert_eq!(read.len(), given.len());
            assert!(read.iter().all(|settlement| settlement.first <= settlement.last));
        }
        // Most random verdicts are invalid, so also try one from the valid range.
        let verdict = i32::from(source.byte() % 6);
        let one = v1::Settlement { verdict, last: source.number(), ..Default::default() };
        record_result(seen, &settlements(&[one]));
        let bytes = source.bytes(20);
        assert_eq!(
            (parse_consumer_token(&bytes).is_ok(), parse_restore_token(&bytes).is_ok()),
            (bytes.len() == 16, bytes.len() == 16)
        );
    });
}

/// Fuzzes a part of a backup file, as a client sends it during a restore.
#[test]
fn fuzz_copy_part() {
    run!(|source, seen| {
        let part = match source.byte() % 4 {
            0 => Part::Header(v1::BackupHeader { shard: 1, shards: 2, ..any(source) }),
            1 => Part::Rows(any(source)),
            2 => Part::Entries(any(source)),
            _ => Part::Trailer(any(source)),
        };
        let mut bytes = v1::BackupPart { part: Some(part) }.encode_to_vec();
        if source.boolean() {
            source.damage(&mut bytes);
        }
        let Ok(part) = v1::BackupPart::decode(&bytes[..]) else { return seen.count_damaged(false) };
        let (read, peak) = peak_bytes(|| parse_part(part));
        assert!(peak <= (64 << 10) + 64 * bytes.len(), "{peak} bytes for {}", bytes.len());
        record_result(seen, &read);
        if let Ok((RestoreStep::Blocks(entries), payload)) = read {
            let sum: usize = entries.iter().map(|entry| entry.fragment_bytes as usize).sum();
            assert_eq!(sum, payload.len());
        }
    });
}

fn publish(source: &mut Source<'_>) -> Option<(Publish, Bytes)> {
    let mut publish: Publish = source.any().ok()?;
    let bodies: Vec<Vec<u8>> = (0..source.below(4)).map(|_| source.bytes(9)).collect();
    let fragment = block::fragment(&bodies);
    publish.fragment_bytes = u32::try_from(fragment.len()).ok()?;
    if let Some(run) = publish.runs.first_mut() {
        run.count = u32::try_from(bodies.len()).ok()?;
    }
    Some((publish, fragment))
}

/// Fuzzes an operation that another node forwards, together with its payloads.
#[test]
fn fuzz_forwarded() {
    run!(|source, seen| {
        let Ok(mut envelope) = source.any::<Envelope>() else { return };
        let mut fragment = Vec::new();
        if source.boolean() {
            let Some(all) = (0..=source.below(3)).map(|_| publish(source)).collect::<Option<Vec<_>>>() else {
                return;
            };
            fragment = all.iter().flat_map(|(_, fragment)| fragment.to_vec()).collect();
            envelope.op = quorate_machine::Op::Shard(ShardOp::Publish(Publishes::new(
                all.iter().map(|(publish, _)| publish),
            )));
        }
        seen.count_valid();
        let mut bytes = entry::encode_envelope(&envelope).to_vec();
        match source.byte() % 4 {
            0 => source.damage(&mut bytes),
            1 => source.damage(&mut fragment),
            _ => {}
        }
        let Ok(envelope) = entry::decode_envelope(&bytes) else {
            return seen.count_damaged(false);
        };
        let fragment = Bytes::from(fragment);
        let checked = check_operation(&envelope, &fragment);
        seen.count_damaged(checked.is_ok());
        if checked.is_ok() {
            assert_eq!(envelope.op.fragment_bytes(), fragment.len() as u64);
        }
    });
}
