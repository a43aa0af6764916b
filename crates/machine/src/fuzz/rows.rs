//! Fuzz targets for single rows, which come from the row store, from snapshots of other nodes, and from backups.

use super::BINCODE_BYTES;
use crate::codec::{DecodeError, decode_row, encode_row};
use crate::context::Context;
use crate::paged::{PagedMap, Record, RowSource};
use crate::rows::{self, RowKey};
use crate::vhost::{Block, DeadRun, DelayedRun, ReadyRun};
use quorate_fuzz::{Codec, InputStats, InvalidValue, Source, Target, run};
use quorate_topology::Declaration;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// Calls a generic function with the value type of a row. The match is exhaustive, so a new kind of row must be added
/// here.
macro_rules! with_row_type {
    ($key:expr, $function:ident($($argument:expr),*)) => {
        match $key {
            RowKey::Meta => $function::<rows::group::Meta>($($argument),*),
            RowKey::Limits => $function::<quorate_types::Limits>($($argument),*),
            RowKey::Session(_) => $function::<crate::sessions::Session>($($argument),*),
            RowKey::ReplyPage(..) => $function::<crate::sessions::reply_cache::ReplyPage>($($argument),*),
            RowKey::Topic(_) => $function::<crate::vhost::TopicRow>($($argument),*),
            RowKey::Binding(..) => $function::<rows::topic::BindingRow>($($argument),*),
            RowKey::Block(..) => $function::<crate::vhost::Block>($($argument),*),
            RowKey::Queue(_) => $function::<crate::vhost::Queue>($($argument),*),
            RowKey::Leases(..) => $function::<rows::queue::LeasePage>($($argument),*),
            RowKey::Consumer(_) => $function::<crate::vhost::Consumer>($($argument),*),
            RowKey::Node(_) => $function::<crate::NodeRecord>($($argument),*),
            RowKey::Vhost(_) => $function::<crate::VhostView>($($argument),*),
            RowKey::Placement(_) => $function::<crate::Placement>($($argument),*),
            RowKey::Backfill(..) => $function::<crate::vhost::Backfill>($($argument),*),
            RowKey::VhostStatus => $function::<crate::vhost::Closing>($($argument),*),
            RowKey::ExpiredProducers => {
                $function::<std::collections::BTreeSet<quorate_types::SessionId>>($($argument),*)
            }
            RowKey::FencedProducers => {
                $function::<std::collections::BTreeMap<quorate_types::SessionId, crate::sessions::producers::FencedSession>>($($argument),*)
            }
            RowKey::TopicBinding(..) => $function::<quorate_types::Selector>($($argument),*),
            RowKey::VhostProperties => $function::<crate::VhostProperties>($($argument),*),
            RowKey::Policy(_) => $function::<quorate_topology::Policy>($($argument),*),
            RowKey::Link(_) => $function::<crate::Link>($($argument),*),
            RowKey::MqttFilter(..) => $function::<crate::vhost::SessionFilter>($($argument),*),
            RowKey::ParkedUnder(_) => $function::<crate::PermissionsChecksum>($($argument),*),
            RowKey::Will(_) => $function::<crate::vhost::StoredWill>($($argument),*),
            RowKey::Retained(_) => $function::<crate::vhost::RetainedMessage>($($argument),*),
            RowKey::MessageIds(..) | RowKey::QueueMessageIds(..) => $function::<rows::topic::IdPage>($($argument),*),
            RowKey::KeyIndex(..) => $function::<rows::topic::KeyPage>($($argument),*),
            RowKey::BlockPage(..)
            | RowKey::ReadyPage(..)
            | RowKey::DelayedPage(..)
            | RowKey::DeadLetters(..)
            | RowKey::EntryPage(_) => $function::<Vec<u8>>($($argument),*),
            RowKey::Cancelled(..) => $function::<()>($($argument),*),
            RowKey::Superseded(..) => $function::<u64>($($argument),*),
            RowKey::TopicDeclaration(_) | RowKey::QueueDeclaration(_) => $function::<Declaration>($($argument),*),
            RowKey::Restore => $function::<crate::op::restore::RestoreProgress>($($argument),*),
            RowKey::RestoredVhost(_) => $function::<crate::RestoreToken>($($argument),*),
            RowKey::User(_) => $function::<crate::UserRecord>($($argument),*),
            RowKey::Role(_) => $function::<crate::RoleRecord>($($argument),*),
            RowKey::Quota(_) => $function::<(crate::QuotaTarget, crate::Quota)>($($argument),*),
            RowKey::NodeStatus(_) => $function::<crate::NodeStatus>($($argument),*),
            RowKey::GroupMove(_) => $function::<Vec<quorate_types::NodeId>>($($argument),*),
            RowKey::RemovedNode(_) => $function::<Option<quorate_types::Incarnation>>($($argument),*),
            RowKey::DefinitionFiles => $function::<crate::DefinitionFiles>($($argument),*),
            RowKey::SigningKey => $function::<crate::SigningKeys>($($argument),*),
            RowKey::SignOuts(_) => $function::<Vec<crate::SignIn>>($($argument),*),
            RowKey::Replicas => $function::<crate::ReplicaCount>($($argument),*),
            RowKey::Drain => $function::<crate::Drain>($($argument),*),
        }
    };
}

/// Generates a key of any kind, with ids that are likely to exist.
pub(super) fn any_key(source: &mut Source<'_>) -> Option<RowKey> {
    let kind = source.byte() % 50;
    (0..4_usize).find_map(|ids| {
        let mut bytes = vec![kind];
        (0..ids).for_each(|_| bytes.extend(source.number().to_be_bytes()));
        RowKey::decode(&bytes)
    })
}

/// Generates a well-formed value for this kind of row.
pub(super) fn any_value(key: RowKey, source: &mut Source<'_>) -> Result<Vec<u8>, InvalidValue> {
    match key {
        RowKey::BlockPage(..) => arbitrary_page::<Block>(source),
        RowKey::ReadyPage(..) => arbitrary_page::<ReadyRun>(source),
        RowKey::DelayedPage(..) => arbitrary_page::<DelayedRun>(source),
        RowKey::DeadLetters(..) => arbitrary_page::<DeadRun>(source),
        _ => with_row_type!(key, arbitrary_row(source)),
    }
}

/// Generates a page with a few arbitrary records.
fn arbitrary_page<R: Record + DeserializeOwned>(source: &mut Source<'_>) -> Result<Vec<u8>, InvalidValue> {
    let mut map = PagedMap::new(0);

    for _ in 0..=source.below(3) {
        let record: R = source.any()?;
        let key = map.end().saturating_add(source.byte().into());
        if record.extent() > 0 && key.checked_add(record.extent()).is_some() {
            map.insert(key, record, &mut Context::default());
        }
    }

    Ok(map.row(0).unwrap_or_default().to_vec())
}

#[test]
fn fuzz_page() {
    run!(|source, seen| {
        let Ok(mut bytes) = arbitrary_page::<Block>(source) else { return };
        seen.count_valid();
        source.damage(&mut bytes);

        let mut map = PagedMap::<Block>::new(0);
        let is_loaded = map.load(0, bytes.into(), u64::MAX, RowSource::Foreign).is_ok();
        assert!(map.is_consistent());
        seen.count_damaged(is_loaded);
    });
}

fn arbitrary_row<T: Serialize + DeserializeOwned>(source: &mut Source<'_>) -> Result<Vec<u8>, InvalidValue> {
    Ok(encode_row(&source.any::<T>()?))
}

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(source: &mut Source<'_>, seen: &InputStats) {
    let codec = Codec::<T, DecodeError> { encode: encode_row, decode: decode_row };
    if let Ok(value) = source.any::<T>() {
        let target = Target::new(&codec).with_memory_limit(BINCODE_BYTES + (4 << 20), 256);
        target.check(source, seen, &value);
    }
}

#[test]
fn fuzz_row() {
    run!(|source, seen| {
        let Some(key) = any_key(source) else { return };
        let bytes = key.encode();
        assert_eq!(RowKey::decode(&bytes), Some(key));
        with_row_type!(key, check(source, seen));
    });
}

#[test]
fn fuzz_row_key() {
    run!(|source, seen| {
        let Some(key) = any_key(source) else { return };
        seen.count_valid();
        let mut bytes = key.encode();
        source.damage(&mut bytes);
        let read = RowKey::decode(&bytes);
        assert!(read.is_none_or(|key| key.encode() == bytes), "a key must have only one encoding");
        seen.count_damaged(read.is_some());
    });
}
