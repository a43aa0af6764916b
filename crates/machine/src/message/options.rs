//! Per-message options that a publisher can set (key, id, priority, times), and the subset that a queue stores.
//!
//! Consecutive messages with the same options share one copy of them.

use crate::message::mqtt_options::MqttOptions;
use crate::message::provenance::DeathReason;
use crate::op_error::InvalidMessage;
use bytes::{Buf, BufMut};
use quorate_types::Millis;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// The options of a message. All messages of a run have the same options. The default sets none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageOptions {
    /// Hash of the message's key.
    pub key: KeyHash,
    /// Hash of the id that the publisher gave the message, for topics that deduplicate
    /// ([`quorate_topology::TopicConfig::message_id_window`]).
    pub message_id: KeyHash,
    /// Whether the id is the header `x-deduplication-header`, which every window on the message's route compares. Any other id
    /// counts only in the topic or queue that the publisher has named.
    pub is_id_from_header: bool,
    /// A topic forgets the id after this many milliseconds, if its window is longer. 0 means no limit of its own.
    pub id_ttl_ms: u32,
    /// Whether the message has a key and an empty payload. In a compacted topic such a message deletes its key.
    pub tombstone: bool,

    /// The priority, from 0 to [`Self::PRIORITY_MAX`]. See [`quorate_topology::QueueConfig::priority_max`].
    pub priority: u8,
    /// The time to live in milliseconds, counted from the earliest delivery time. 0 means no limit.
    pub ttl_ms: u64,
    /// The earliest delivery time. 0 means immediately.
    pub deliver_at: Millis,
    /// The delay between storing and delivering the message, in milliseconds. If `deliver_at` is also set, the later
    /// time applies.
    pub delay_ms: u64,
    /// Set if an MQTT client publishes the message.
    pub mqtt: Option<MqttOptions>,
}

/// A 128-bit hash of a message key, a message id, or the owner (user or address) of a session. The state machine treats
/// values with the same hash as equal; an accidental collision is practically impossible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyHash(u64, u64);

/// 48 bits of a [`KeyHash`], which a key-ordered queue stores with each run; 0 if there is no key. A collision only
/// makes the queue order two keys as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ShortKey(u64);

impl ShortKey {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn new(value: u64) -> Self {
        Self(value)
    }

    pub(crate) fn get(self) -> u64 {
        self.0
    }

    pub(crate) fn is_some(self) -> bool {
        self != Self::NONE
    }
}

impl From<KeyHash> for ShortKey {
    fn from(key: KeyHash) -> Self {
        if key.is_some() { Self((key.1 >> 16).max(1)) } else { Self::NONE }
    }
}

/// The options that a queue stores with each run of messages. Options that the queue does not use are
/// left at their defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Label {
    /// The key, in key-ordered queues.
    pub(crate) key: ShortKey,
    /// The priority, in queues with priorities.
    pub(crate) priority: u8,
    /// The log time at which the messages expire. 0 means never.
    pub(crate) expires: Millis,
    /// Whole seconds from storing the run's first message until it becomes due: at its scheduled time, or when it was
    /// last redriven. The age of a waiting message is counted from that time.
    pub(crate) due_after_secs: u32,
    /// An upper bound of the same duration for the run's other messages, so that they never appear older than they are.
    /// The first message has its own value, so that merging more messages into a stuck run does not lower its age.
    pub(crate) rest_due_after_secs: u32,
    /// Number of the messages' deliveries that were revoked because an earlier message with their key failed. These deliveries
    /// do not count as attempts.
    pub(crate) revocations: u32,
    /// Why the messages were dead letters, if they were redriven.
    pub(crate) redriven: Option<DeathReason>,
    /// The size of each payload, in queues with a limit in bytes. `None` until the messages are measured.
    pub(crate) payload_bytes: Option<u32>,
}

impl Label {
    /// The bytes with which `count` messages count towards a limit.
    pub(crate) fn bytes_of(self, count: u64) -> u64 {
        count.saturating_mul(self.payload_bytes.unwrap_or(0).into())
    }

    /// Number of attempts that the messages have used in `deliveries` deliveries.
    pub(crate) fn attempts_used(self, deliveries: u32) -> u32 {
        deliveries.saturating_sub(self.revocations)
    }

    /// A copy of the label without an expiry time.
    pub(crate) fn without_expiry(self) -> Self {
        Self { expires: Millis::default(), ..self }
    }

    /// A copy of the label for messages that were stored at `stored_at` and become due at `due`.
    pub(crate) fn with_due_time(self, stored_at: Millis, due: Millis) -> Self {
        let seconds = due.get().saturating_sub(stored_at.get()) / 1_000;
        self.with_due_after(u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    /// The label of the messages that follow the first `skipped` of a run.
    pub(crate) fn after_skipping(self, skipped: u64) -> Self {
        if skipped == 0 { self } else { self.with_due_after(self.rest_due_after_secs) }
    }

    /// Whether messages with the label `next` can be appended to a run with this label. Their due times may differ, except
    /// that messages without a delay stay apart from a delayed first message, which would hide their age.
    pub(crate) fn can_merge_with(self, next: Self) -> bool {
        let hides_age = self.due_after_secs > 0 && next.due_after_secs == 0;
        !hides_age && self.with_due_after(0) == next.with_due_after(0)
    }

    fn with_due_after(self, seconds: u32) -> Self {
        Self { due_after_secs: seconds, rest_due_after_secs: seconds, ..self }
    }

    /// The time at which the run's first message, stored at `stored_at`, becomes due. It is at most a second too early.
    pub(crate) fn due_time(self, stored_at: Millis) -> Millis {
        stored_at.after(Duration::from_secs(self.due_after_secs.into()))
    }
}

impl KeyHash {
    /// The value for a message without a key.
    pub const NONE: Self = Self(0, 0);

    /// Hashes a key. The empty key yields [`Self::NONE`].
    pub fn of(key: &[u8]) -> Self {
        if key.is_empty() {
            return Self::NONE;
        }
        let hash = xxh3_128(key);
        let half = |half: u128| u64::try_from(half & u128::from(u64::MAX)).unwrap_or_default();
        let (low, high) = (half(hash), half(hash >> 64));
        // A non-empty key must never hash to `NONE`.
        Self(low | u64::from(low == 0 && high == 0), high)
    }

    /// Whether this is the hash of a key, and not [`Self::NONE`].
    #[must_use]
    pub fn is_some(self) -> bool {
        self != Self::NONE
    }
}

// Flags that say which options an encoded run contains.
const KEY: u8 = 1;
const PRIORITY: u8 = 2;
const TTL: u8 = 4;
const DELIVER_AT: u8 = 8;
const DELAY: u8 = 16;
const MESSAGE_ID: u8 = 32;
const TOMBSTONE: u8 = 64;
const MQTT: u8 = 128;

impl MessageOptions {
    /// The highest priority.
    pub const PRIORITY_MAX: u8 = u8::MAX;
    /// The longest delivery delay: about a year.
    pub const DELAY_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);

    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a time to live, a delivery time or a delay is set. Routing has to take these into account.
    pub fn has_timing(&self) -> bool {
        self.ttl_ms > 0 || self.deliver_at > Millis::default() || self.delay_ms > 0
    }

    /// The options with which a dead letter is routed. It keeps its key and its priority, but not its times.
    #[must_use]
    pub fn of_dead_letter(&self) -> Self {
        Self { key: self.key, priority: self.priority, ..Self::default() }
    }

    /// The id, if it [is from the header](Self::is_id_from_header).
    pub(crate) fn id_from_header(&self) -> KeyHash {
        if self.is_id_from_header { self.message_id } else { KeyHash::NONE }
    }

    /// The earliest delivery time of a message that was stored at log time `stored_at`.
    pub(crate) fn delivery_time(&self, stored_at: Millis) -> Millis {
        stored_at.after(Duration::from_millis(self.delay_ms)).max(self.deliver_at)
    }

    /// The label of a message that was stored at log time `stored_at`. The shorter of the message's own time to live
    /// and `ttl_max` applies.
    pub(crate) fn label(&self, stored_at: Millis, ttl_max: Option<Duration>) -> Label {
        let own_ttl = Some(Duration::from_millis(self.ttl_ms)).filter(|ttl| !ttl.is_zero());

        let due = self.delivery_time(stored_at);

        // A delivery time in the past still starts the time to live, so that a copy expires together with its original.
        let has_only_delivery_time = self.delay_ms == 0 && self.deliver_at > Millis::default();
        let own_start = if has_only_delivery_time { self.deliver_at } else { due };
        let ends =
            own_ttl.map(|ttl| own_start.after(ttl)).into_iter().chain(ttl_max.map(|ttl| due.after(ttl)));
        let expires = ends.min().unwrap_or_default();
        Label { key: self.key.into(), priority: self.priority, expires, ..Label::default() }
            .with_due_time(stored_at, due)
    }

    /// Checks the delivery time.
    pub(crate) fn check(&self, now: Millis) -> Result<(), InvalidMessage> {
        if self.delivery_time(now) > now.after(Self::DELAY_MAX) {
            let max_days = Self::DELAY_MAX.as_secs() / (24 * 60 * 60);
            return Err(InvalidMessage::Delay { max_days });
        }
        Ok(())
    }

    /// Appends the encoding: `[flags u8]`, followed by the fields that are set: `[key u64 u64][message id
    /// u64 u64 u32 u8][priority u8][ttl u64][deliver at u64][delay u64][MQTT]`. A tombstone is only a flag.
    pub(crate) fn append(&self, out: &mut Vec<u8>) {
        let flags = [
            (self.key.is_some(), KEY),
            (self.message_id.is_some(), MESSAGE_ID),
            (self.tombstone, TOMBSTONE),
            (self.priority > 0, PRIORITY),
            (self.ttl_ms > 0, TTL),
            (self.deliver_at > Millis::default(), DELIVER_AT),
            (self.delay_ms > 0, DELAY),
            (self.mqtt.is_some(), MQTT),
        ];
        let flag_bits = flags.iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, flag)| all | flag);
        out.put_u8(flag_bits);
        for (_, hash) in
            [(KEY, self.key), (MESSAGE_ID, self.message_id)].iter().filter(|(flag, _)| flag_bits & flag > 0)
        {
            out.put_u64_le(hash.0);
            out.put_u64_le(hash.1);
        }
        if flag_bits & MESSAGE_ID > 0 {
            out.put_u32_le(self.id_ttl_ms);
            out.put_u8(self.is_id_from_header.into());
        }
        if flag_bits & PRIORITY > 0 {
            out.put_u8(self.priority);
        }
        let times = [(TTL, self.ttl_ms), (DELIVER_AT, self.deliver_at.get()), (DELAY, self.delay_ms)];
        times.iter().filter(|(flag, _)| flag_bits & flag > 0).for_each(|(_, ms)| out.put_u64_le(*ms));
        if let Some(mqtt) = self.mqtt {
            mqtt.append(out);
        }
    }

    /// Decodes what [`Self::append`] wrote and advances `bytes` past it. Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let flag_bits = bytes.try_get_u8().ok()?;
        if flag_bits == 0 {
            return Some(Self::default());
        }
        let mut number = |flag| if flag_bits & flag > 0 { bytes.try_get_u64_le().ok() } else { Some(0) };
        let key = KeyHash(number(KEY)?, number(KEY)?);
        let message_id = KeyHash(number(MESSAGE_ID)?, number(MESSAGE_ID)?);
        let id_ttl_ms = if flag_bits & MESSAGE_ID > 0 { bytes.try_get_u32_le().ok()? } else { 0 };
        let is_id_from_header = flag_bits & MESSAGE_ID > 0 && bytes.try_get_u8().ok()? > 0;
        let priority = if flag_bits & PRIORITY > 0 { bytes.try_get_u8().ok()? } else { 0 };
        let mut number = |flag| if flag_bits & flag > 0 { bytes.try_get_u64_le().ok() } else { Some(0) };
        let (ttl_ms, deliver_at, delay_ms) = (number(TTL)?, Millis::new(number(DELIVER_AT)?), number(DELAY)?);
        let tombstone = flag_bits & TOMBSTONE > 0;
        let mqtt = if flag_bits & MQTT > 0 { Some(MqttOptions::decode(bytes)?) } else { None };

        Some(Self {
            key,
            message_id,
            is_id_from_header,
            id_ttl_ms,
            tombstone,
            priority,
            ttl_ms,
            deliver_at,
            delay_ms,
            mqtt,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RetainedChange;
    use proptest::prelude::*;
    use quorate_types::mqtt::Qos;

    fn options() -> impl Strategy<Value = MessageOptions> {
        let number = || prop_oneof![Just(0u64), Just(1), any::<u64>()];
        let key = prop_oneof![Just(KeyHash::NONE), any::<u64>().prop_map(|n| KeyHash::of(&n.to_le_bytes()))];
        let key = key.boxed();
        (key.clone(), key, 0u8..12, number(), number(), number()).prop_map(
            |(key, message_id, priority, ttl_ms, at, delay_ms)| {
                let deliver_at = Millis::new(at);
                MessageOptions {
                    id_ttl_ms: 0,
                    key,
                    message_id,
                    is_id_from_header: message_id.is_some() && priority > 5,
                    tombstone: priority > 10,
                    priority,
                    ttl_ms,
                    deliver_at,
                    delay_ms,
                    mqtt: Qos::from_number(priority).map(|qos| MqttOptions {
                        checksum: 400,
                        qos,
                        retained: RetainedChange::Remove,
                        packet_id: 300,
                    }),
                }
            },
        )
    }

    proptest! {
        #[test]
        fn options_survive_the_round_trip(options in options(), rest: Vec<u8>) {
            let mut bytes = Vec::new();
            options.append(&mut bytes);
            let alone = bytes.len();
            prop_assert_eq!(options.is_default(), bytes == [0]);
            bytes.extend(&rest);
            let mut left = &bytes[..];
            prop_assert_eq!(MessageOptions::decode(&mut left), Some(options));
            prop_assert_eq!(left, &rest[..]);
            prop_assert_eq!(MessageOptions::decode(&mut &bytes[..alone - 1]), None);
        }
    }

    #[test]
    fn ttl_starts_at_delivery_time_and_the_shorter_ttl_applies() {
        let ms = Millis::new;
        let options = MessageOptions { ttl_ms: 10, deliver_at: ms(105), delay_ms: 3, ..Default::default() };
        assert_eq!((options.delivery_time(ms(100)), options.delivery_time(ms(104))), (ms(105), ms(107)));
        let expires = |options: MessageOptions, ttl| {
            options.label(ms(100), Some(Duration::from_millis(ttl)).filter(|ttl| !ttl.is_zero())).expires
        };
        assert_eq!([0, 7, 20].map(|ttl| expires(options, ttl)), [115, 112, 115].map(ms));
        assert_eq!([0, 7].map(|ttl| expires(MessageOptions::default(), ttl)), [0, 107].map(ms));
    }

    #[test]
    fn only_an_excessive_delay_is_refused() {
        let plain = MessageOptions::default();
        let now = Millis::new(1_000);
        assert_eq!(MessageOptions { priority: u8::MAX, ttl_ms: u64::MAX, ..plain }.check(now), Ok(()));

        let latest = now.after(MessageOptions::DELAY_MAX);
        assert_eq!(MessageOptions { deliver_at: latest, ..plain }.check(now), Ok(()));
        assert!(MessageOptions { deliver_at: Millis::new(latest.get() + 1), ..plain }.check(now).is_err());
        assert!(MessageOptions { delay_ms: u64::MAX, ..plain }.check(now).is_err());
    }

    #[test]
    fn keys_have_distinct_hashes_and_the_empty_key_is_none() {
        assert_eq!(KeyHash::of(b""), KeyHash::NONE);
        assert!(KeyHash::of(b"a").is_some() && KeyHash::of(b"a") != KeyHash::of(b"b"));
        assert_eq!(KeyHash::of(b"a"), KeyHash::of(b"a"));
    }
}
