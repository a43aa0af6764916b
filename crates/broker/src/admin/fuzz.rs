//! Fuzz targets for the requests of administrators: see docs/development/fuzzing.md.

use crate::admin::access::{grant, grant_to_proto};
use crate::admin::backup::parts::{parse_part, parse_restore_token};
use crate::admin::topology::parse::{parse_seek, parse_selector, parse_start};
use prost::Message;
use quorate_fuzz::{InputStats, Source, peak_bytes, run};
use quorate_machine::RestoreStep;
use quorate_topology::{Declaration, Family, Settings};
use quorate_types::Refusal;
use quorate_wire::v1;
use quorate_wire::v1::backup_part::Part;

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

/// Valid settings from gRPC can be shown, and have the same meaning as arguments.
fn fuzz_settings(family: Family, source: &mut Source<'_>, seen: &InputStats) {
    let rows = Vec::from_iter(family.settings().filter(|setting| setting.argument().is_some()));
    let mut texts = std::collections::BTreeMap::new();
    for _ in 0..source.byte() % 4 {
        let key = rows[usize::from(source.byte()) % rows.len()].key;
        let value = match source.byte() % 3 {
            0 => source.text(),
            1 => source.boolean().to_string(),
            _ => (i64::MAX >> (source.byte() % 64)).to_string(),
        };
        texts.insert(key.to_owned(), value);
    }

    let declaration = Declaration::new(&Settings::from_texts(family, &texts, &[]));
    let checked = declaration.check(family).map_err(Refusal::from);
    record_result(seen, &checked);
    if checked.is_ok() {
        assert!(declaration.shown(family).iter().all(|shown| !shown.to_string().is_empty()));
        assert_eq!(Settings::from_arguments(family, &declaration.arguments(family)), Ok(declaration.current));
    }
}

#[test]
fn fuzz_admin_request() {
    run!(|source, seen| {
        match source.byte() % 6 {
            0 => fuzz_settings(Family::Topic, source, seen),
            1 => fuzz_settings(Family::Queue, source, seen),
            2 => record_result(seen, &parse_selector(&any::<v1::Binding>(source))),
            3 => {
                parse_seek(any::<v1::SeekQueueRequest>(source).to);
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
                    vhost: source.text(),
                    name_filter: if name_regex.is_some() { String::new() } else { source.text() },
                    name_regex,
                };
                record_result(seen, &grant(&given));
            }
        }
    });
}

/// Fuzzes a part of a backup file, as a client sends it during a restore.
#[test]
fn fuzz_copy_part() {
    run!(|source, seen| {
        let token = source.bytes(20);
        assert_eq!(parse_restore_token(&token).is_ok(), token.len() == 16);

        let part = match source.byte() % 4 {
            0 => Part::Header(any(source)),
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
