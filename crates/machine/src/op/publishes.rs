//! [`Publishes`]: a list of publishes to one or more topics, kept in encoded form.
//!
//! An operation for a thousand topics is buffered by the node that receives it, forwarded, written, hashed and sent to
//! every replica, but its content is only needed where it is built and where it is applied. As a single byte string it
//! costs one copy at each stage. As a thousand values with their own names and lists it would cost more than storing
//! the messages.
//!
//! ```text
//! publish = [topic length u8][flags u8][fragment length u32][largest message u32][length of runs u32][topic][runs]
//! run     = [routing_key length u16][count u32][routing_key][options]
//! ```
//! Lengths are in bytes, and all numbers are little-endian. [`MessageOptions`] defines the encoding of the options.
//! Flag 1 is `create_topic`, flag 2 is `mandatory`, and flag 4 is `allow_partial`.
//!
//! The messages of a run have the same routing key and options. The payloads are not encoded here: the payloads
//! of each publish form one fragment of the entry block (see [`crate::block`]).

use crate::message::options::MessageOptions;
use crate::op::Publish;
use bytes::{BufMut, Bytes};
use quorate_types::ClientLabel;
use serde::{Deserialize, Serialize};
use std::fmt;
use thiserror::Error;

const PUBLISH_HEADER_BYTES: usize = 14;
const RUN_HEADER_BYTES: usize = 6;
/// Enough for most publishes with one run, so that encoding one does not grow the buffer several times.
const PUBLISH_BYTES_TYPICAL: usize = 128;
const CREATE_TOPIC: u8 = 1;
const MANDATORY: u8 = 2;
const ALLOW_PARTIAL: u8 = 4;

/// An ordered list of encoded publishes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "EncodedPublishes", into = "EncodedPublishes")]
pub struct Publishes {
    /// The client that has sent them. Only traces use it.
    pub publisher: ClientLabel,
    bytes: Bytes,
    /// Number of publishes. This field and the following ones are derived from `bytes`.
    count: u64,
    messages: u64,
    fragment_bytes: u64,
}

/// The fields of [`Publishes`] that are not derived.
#[derive(Serialize, Deserialize)]
struct EncodedPublishes {
    publisher: ClientLabel,
    bytes: Bytes,
}

/// Builds [`Publishes`] by encoding one publish at a time.
#[derive(Debug, Default)]
pub struct PublishesBuilder {
    bytes: Vec<u8>,
    /// The totals so far. Its `bytes` field stays empty.
    totals: Publishes,
}

/// The error for bytes that are not a valid encoding of [`Publishes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the publishes are malformed")]
pub struct MalformedPublishes;

/// One element of [`Publishes`]: the routing data of messages for one topic. Their headers and payloads are
/// in the entry block.
#[derive(Clone, Copy, Debug)]
pub struct PublishView<'a> {
    /// The topic to publish to. The name has not necessarily been validated.
    pub topic: &'a str,
    /// The messages in order.
    pub runs: Runs<'a>,
    /// Length of this publish's fragment of the block, in bytes.
    pub fragment_bytes: u32,
    /// Size of the largest message, in bytes. Checked against the message size limit.
    pub message_bytes_max: u32,
    /// Whether to create the topic with default settings if it does not exist (the gateway's `auto_create_topics`
    /// setting).
    pub create_topic: bool,
    /// Whether to refuse the entire publish (`UNROUTABLE`) if one of its messages reaches no queue, either
    /// directly or through forwarding. With `allow_partial`, such messages are only listed in [`crate::Appended::discarded`].
    pub mandatory: bool,
    /// Whether each message is stored wherever it fits ([`crate::Appended::refused`]). Otherwise one full queue refuses the
    /// whole publish, as it always does in a commit.
    pub allow_partial: bool,
}

/// Consecutive messages with the same routing key and options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunView<'a> {
    /// The routing key of the messages, or a [list of routing keys](quorate_types::ROUTING_KEY_SEPARATOR).
    pub routing_key: &'a str,
    /// Number of messages.
    pub count: u32,
    /// The options of the messages.
    pub options: MessageOptions,
}

/// An iterator over the runs of a publish, in either of their representations.
#[derive(Clone, Copy, Debug)]
pub enum Runs<'a> {
    /// Encoded runs, concatenated.
    Encoded(&'a [u8]),
    /// Runs that the caller has put together, such as the part of a publish that is forwarded.
    Listed(&'a [RunView<'a>]),
}

impl Publishes {
    /// Encodes publishes.
    pub fn new<'a>(publishes: impl IntoIterator<Item = &'a Publish>) -> Self {
        let mut builder = PublishesBuilder::default();
        publishes.into_iter().for_each(|publish| publish.encode(&mut builder));
        builder.build()
    }

    /// Iterates over the publishes in order.
    pub fn iter(&self) -> impl Iterator<Item = PublishView<'_>> {
        let mut rest = &self.bytes[..];
        // Decoding cannot fail here: malformed bytes are refused on construction.
        std::iter::from_fn(move || next_publish(&mut rest))
    }

    /// Number of publishes.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Total number of messages.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Total length of the publishes' fragments in the block, in bytes.
    pub fn fragment_bytes(&self) -> u64 {
        self.fragment_bytes
    }

    /// The size that is checked against the limit: the number of messages or of publishes, whichever is greater. A
    /// publish without messages also causes work.
    pub(crate) fn size(&self) -> u64 {
        self.messages().max(self.count())
    }

    /// The encoded publishes, without their publisher.
    #[cfg(test)]
    pub(crate) fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    /// Size of the encoding, in bytes.
    pub fn bytes(&self) -> usize {
        self.publisher.as_str().len() + self.bytes.len()
    }

    fn add_to_totals(&mut self, publish: &PublishView<'_>) {
        self.count += 1;
        self.messages = self.messages.saturating_add(publish.count());
        self.fragment_bytes += u64::from(publish.fragment_bytes);
    }
}

impl PublishesBuilder {
    /// Appends a publish. Its topic name and its routing keys must be valid.
    pub fn push(&mut self, publish: &PublishView<'_>) {
        // A publish is far smaller than 4 GiB.
        debug_assert!(publish.topic.len() <= usize::from(u8::MAX), "the name is too long: {}", publish.topic);
        debug_assert!(publish.runs.into_iter().all(|run| run.routing_key.len() <= usize::from(u16::MAX)));

        let create = if publish.create_topic { CREATE_TOPIC } else { 0 };
        let mandatory = if publish.mandatory { MANDATORY } else { 0 };
        let partial = if publish.allow_partial { ALLOW_PARTIAL } else { 0 };

        let bytes = &mut self.bytes;
        bytes.reserve(PUBLISH_BYTES_TYPICAL);
        bytes.put_u8(u8::try_from(publish.topic.len()).unwrap_or(u8::MAX));
        bytes.put_u8(create | mandatory | partial);
        bytes.put_u32_le(publish.fragment_bytes);
        bytes.put_u32_le(publish.message_bytes_max);
        let length_position = bytes.len();
        bytes.put_u32_le(0);
        bytes.put_slice(publish.topic.as_bytes());
        let begin = bytes.len();
        for run in publish.runs {
            bytes.put_u16_le(u16::try_from(run.routing_key.len()).unwrap_or(u16::MAX));
            bytes.put_u32_le(run.count);
            bytes.put_slice(run.routing_key.as_bytes());
            run.options.append(bytes);
        }
        let length = u32::try_from(bytes.len() - begin).unwrap_or(u32::MAX);
        bytes[length_position..][..size_of::<u32>()].copy_from_slice(&length.to_le_bytes());

        self.totals.add_to_totals(publish);
    }

    /// Returns the encoded publishes.
    #[must_use]
    pub fn build(self) -> Publishes {
        Publishes { bytes: self.bytes.into(), ..self.totals }
    }
}

/// Decodes the next publish and advances `rest` past it. Returns `None` at the end, or if the bytes are malformed.
fn next_publish<'a>(rest: &mut &'a [u8]) -> Option<PublishView<'a>> {
    let ([topic, flags, numbers @ ..], tail) = rest.split_first_chunk::<PUBLISH_HEADER_BYTES>()?;
    let [f0, f1, f2, f3, m0, m1, m2, m3, runs @ ..] = numbers;
    let (topic, tail) = tail.split_at_checked(usize::from(*topic))?;
    let (runs, tail) = tail.split_at_checked(u32::from_le_bytes(*runs) as usize)?;

    *rest = tail;

    Some(PublishView {
        topic: std::str::from_utf8(topic).ok()?,
        runs: Runs::Encoded(runs),
        fragment_bytes: u32::from_le_bytes([*f0, *f1, *f2, *f3]),
        message_bytes_max: u32::from_le_bytes([*m0, *m1, *m2, *m3]),
        create_topic: flags & CREATE_TOPIC != 0,
        mandatory: flags & MANDATORY != 0,
        allow_partial: flags & ALLOW_PARTIAL != 0,
    })
}

/// Decodes the next run into its routing key, count and options, and advances `rest` past it.
fn next_run<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], u32, MessageOptions)> {
    let ([low, high, count @ ..], tail) = rest.split_first_chunk::<RUN_HEADER_BYTES>()?;
    let (routing_key, mut tail) = tail.split_at_checked(u16::from_le_bytes([*low, *high]).into())?;
    let options = MessageOptions::decode(&mut tail)?;
    *rest = tail;
    Some((routing_key, u32::from_le_bytes(*count), options))
}

impl TryFrom<Bytes> for Publishes {
    type Error = MalformedPublishes;

    fn try_from(bytes: Bytes) -> Result<Self, MalformedPublishes> {
        let mut totals = Self::default();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let publish = next_publish(&mut rest).ok_or(MalformedPublishes)?;
            let mut runs = publish.runs;
            runs.by_ref().for_each(drop);
            // Iteration stops before the end at a malformed run.
            if !matches!(runs, Runs::Encoded([])) {
                return Err(MalformedPublishes);
            }
            totals.add_to_totals(&publish);
        }
        Ok(Self { bytes, ..totals })
    }
}

impl TryFrom<EncodedPublishes> for Publishes {
    type Error = MalformedPublishes;

    fn try_from(EncodedPublishes { publisher, bytes }: EncodedPublishes) -> Result<Self, MalformedPublishes> {
        Ok(Self { publisher, ..Self::try_from(bytes)? })
    }
}

impl From<Publishes> for EncodedPublishes {
    fn from(Publishes { publisher, bytes, .. }: Publishes) -> Self {
        Self { publisher, bytes }
    }
}

impl fmt::Debug for Publishes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl PublishView<'_> {
    /// Number of messages in the publish.
    pub fn count(&self) -> u64 {
        self.runs.counts().map(u64::from).sum()
    }
}

impl<'a> Runs<'a> {
    /// Iterates over the number of messages in each run.
    pub fn counts(mut self) -> impl Iterator<Item = u32> + use<'a> {
        std::iter::from_fn(move || match &mut self {
            Self::Encoded(bytes) => next_run(bytes).map(|(_, count, _)| count),
            Self::Listed(runs) => runs.split_off_first().map(|run| run.count),
        })
    }
}

impl<'a> Iterator for Runs<'a> {
    type Item = RunView<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Encoded(bytes) => {
                let mut rest = *bytes;
                let (routing_key, count, options) = next_run(&mut rest)?;
                let routing_key = std::str::from_utf8(routing_key).ok()?;
                // Advance only on success, so that `Publishes::try_from` can detect a malformed run.
                *bytes = rest;
                Some(RunView { routing_key, count, options })
            }
            Self::Listed(runs) => runs.split_off_first().copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::PublishRun;
    use proptest::prelude::*;
    use quorate_types::{RoutingKey, TopicName};

    fn publish(topic: &str, runs: &[(&str, u32)], number: u32) -> Publish {
        let run = |(routing_key, count): &(&str, u32)| PublishRun {
            routing_key: RoutingKey::parse(routing_key).unwrap(),
            count: *count,
            options: MessageOptions { priority: u8::from(*count > 2), ..MessageOptions::default() },
        };
        Publish {
            topic: TopicName::parse(topic).unwrap(),
            runs: runs.iter().map(run).collect(),
            fragment_bytes: number,
            message_bytes_max: number / 2,
            create_topic: number % 2 == 1,
            mandatory: number % 3 == 1,
        }
    }

    #[test]
    fn publishes_and_totals_survive_the_round_trip() {
        let all = [
            publish("a", &[("x.y", 3), ("", u32::MAX)], u32::MAX),
            publish("b", &[], 4),
            publish(&"c".repeat(255), &[(&"s".repeat(255), 1)], 7),
        ];
        let publishes = Publishes::new(&all);
        let seen: Vec<String> =
            publishes.iter().map(|p| format!("{p:?} {:?}", p.runs.collect::<Vec<_>>())).collect();
        assert_eq!(seen.len(), 3);
        for (found, publish) in publishes.iter().zip(&all) {
            let run = |run: RunView<'_>| PublishRun {
                routing_key: RoutingKey::parse(run.routing_key).unwrap(),
                count: run.count,
                options: run.options,
            };
            let decoded = Publish {
                topic: TopicName::parse(found.topic).unwrap(),
                runs: found.runs.map(run).collect(),
                fragment_bytes: found.fragment_bytes,
                message_bytes_max: found.message_bytes_max,
                create_topic: found.create_topic,
                mandatory: found.mandatory,
            };
            assert_eq!(&decoded, publish);
        }
        assert_eq!(publishes.count(), 3);
        assert_eq!(publishes.messages(), u64::from(u32::MAX) + 4);
        assert_eq!(publishes.fragment_bytes(), u64::from(u32::MAX) + 11);
        assert_eq!(Publishes::try_from(publishes.bytes.clone()), Ok(publishes));
    }

    /// Encodes one publish to topic `a` with the given raw bytes as its runs.
    fn encoded(runs: &[u8]) -> Bytes {
        let mut bytes = vec![1, 0, 9, 0, 0, 0, 9, 0, 0, 0];
        bytes.put_u32_le(u32::try_from(runs.len()).unwrap());
        bytes.put_u8(b'a');
        bytes.put_slice(runs);
        bytes.into()
    }

    #[test]
    fn non_utf8_routing_key_is_refused_in_any_run() {
        let (text, not_utf8) = ([1, 0, 2, 0, 0, 0, b's', 0], [1, 0, 2, 0, 0, 0, 0xFF, 0]);
        assert_eq!(Publishes::try_from(encoded(&text)).map(|publishes| publishes.messages()), Ok(2));
        for runs in [[not_utf8, text], [text, not_utf8], [not_utf8, not_utf8]] {
            assert_eq!(Publishes::try_from(encoded(&runs.concat())), Err(MalformedPublishes));
        }
        assert_eq!(Publishes::try_from(encoded(&not_utf8)), Err(MalformedPublishes));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_refused_or_decoded_completely(bytes: Vec<u8>, runs: Vec<u8>) {
            for bytes in [Bytes::from(bytes), encoded(&runs)] {
                let Ok(publishes) = Publishes::try_from(bytes) else { continue };
                prop_assert_eq!(publishes.iter().count() as u64, publishes.count());
                prop_assert_eq!(publishes.iter().map(|p| p.count()).sum::<u64>(), publishes.messages());
                for publish in publishes.iter() {
                    let read: u64 = publish.runs.map(|run| u64::from(run.count)).sum();
                    prop_assert_eq!(read, publish.count());
                }
            }
        }
    }
}
