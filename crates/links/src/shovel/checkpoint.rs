//! The *checkpoint* of a shovel: the only message of a queue at its destination, which each transaction replaces.
//!
//! It lists the messages that are stored at the destination, but perhaps not acked at the source. If the source delivers one of them
//! again, the shovel only acks it. A transaction also acks the previous checkpoint, so it fails if another node has taken that over.

use super::peer::{CHANNEL, Peer, REPLY_TIMEOUT};
use super::positions::Positions;
use super::problem::Problem;
use crate::context::LinkContext;
use crate::definition::shovel::DeleteAfter;
use bytes::{Buf, BufMut, Bytes};
use quorate_amqp::client::{Event, Input};
use quorate_amqp::codec::method::{BasicAck, BasicConsume, BasicPublish, QueueDeclare, TxCommit};
use quorate_amqp::codec::{TableBuilder, Value};
use quorate_machine::LinkId;
use quorate_topology::LINK_QUEUE_PREFIX;
use ring::hmac;
use tokio::time::timeout;

/// The tag of the checkpoint's consumer. The tag of a source's consumer ends in a digit.
pub(super) const CONSUMER_TAG: &[u8] = b"checkpoint";
/// Several times the highest prefetch. Only a hostile source makes a shovel forget positions because of it.
pub(super) const RANGES_MAX: usize = 32_768;

const FORMAT_VERSION: u8 = 1;
const SIGNATURE_BYTES: usize = 32;
const NO_PROPERTIES: &[u8] = &[0, 0];
/// Each failed attempt can leave one marker in the queue.
const MARKERS_MAX: usize = 100_000;

/// How far a shovel has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The queue to which the positions refer.
    pub(super) origin: [u8; 16],
    /// The messages that are stored at the destination, but perhaps not acked at the source.
    pub(super) stored: Positions,
    /// The setting from which `remaining` was derived.
    pub(super) delete_after: DeleteAfter,
    /// Number of messages until the shovel has finished, if that is known.
    pub(super) remaining: Option<u64>,
}

/// Identifies a message in the checkpoint queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// A random number for each start of the shovel.
    pub(super) writer: u64,
    pub(super) sequence: u64,
}

/// A message in the checkpoint queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) stamp: Stamp,
    /// `None` in a *marker*, which only shows that the queue has no earlier message.
    pub(super) progress: Option<Progress>,
}

/// The checkpoint queue, while a connection consumes from it.
pub(super) struct CheckpointQueue {
    name: String,
    signer: Signer,
    /// The delivery tags of the messages that the next transaction acks.
    unacked: Vec<u64>,
}

/// Proves that a link has written a record. Other users can read and write its queue, and a forged checkpoint would make the link
/// ack messages that it has not stored.
struct Signer(hmac::Key);

impl Signer {
    fn new(link: &LinkId) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, link))
    }

    fn sign(&self, record: &[u8]) -> Bytes {
        [hmac::sign(&self.0, record).as_ref(), record].concat().into()
    }

    /// Returns the record if the signature before it is right.
    fn verify<'a>(&self, message: &'a [u8]) -> Option<&'a [u8]> {
        let (signature, record) = message.split_at_checked(SIGNATURE_BYTES)?;
        hmac::verify(&self.0, record, signature).is_ok().then_some(record)
    }
}

impl Stamp {
    pub(super) fn advance(&mut self) -> Self {
        self.sequence += 1;
        *self
    }
}

impl CheckpointQueue {
    pub(super) fn name(context: &LinkContext) -> String {
        format!("{LINK_QUEUE_PREFIX}{}", context.public_id())
    }

    /// Takes the queue over from any earlier connection, and returns its checkpoint.
    pub(super) async fn open(
        peer: &mut Peer,
        stamp: Stamp,
        context: &LinkContext,
    ) -> Result<(Self, Option<Record>), Problem> {
        let mut queue =
            Self { name: Self::name(context), signer: Signer::new(&context.id), unacked: Vec::new() };
        let name = queue.name.as_bytes();
        let mut arguments = TableBuilder::default();
        arguments.push("x-queue-type", Value::String(b"classic"));

        peer.call(QueueDeclare {
            queue: name,
            durable: true,
            arguments: arguments.table(),
            ..Default::default()
        })
        .await?;
        peer.call(BasicConsume { queue: name, consumer_tag: CONSUMER_TAG, ..Default::default() }).await?;

        queue.replace(peer, &Record { stamp, progress: None });
        peer.call(TxCommit {}).await?;

        let checkpoint = queue.read_up_to(peer, stamp).await?;
        Ok((queue, checkpoint))
    }

    /// Makes the current transaction replace all messages that were read. Call [`Self::read_up_to`] after its commit.
    pub(super) fn replace(&mut self, peer: &mut Peer, record: &Record) {
        for delivery_tag in self.unacked.drain(..) {
            peer.send(BasicAck { delivery_tag, multiple: false });
        }

        let method = BasicPublish { routing_key: self.name.as_bytes(), ..Default::default() };
        peer.client.publish(CHANNEL, method, NO_PROPERTIES, &self.signer.sign(&record.encode()));
    }

    /// Waits for a message that this connection has published. Returns the last checkpoint before it.
    pub(super) async fn read_up_to(
        &mut self,
        peer: &mut Peer,
        stamp: Stamp,
    ) -> Result<Option<Record>, Problem> {
        let reading = async {
            let mut checkpoint = None;

            while self.unacked.len() < MARKERS_MAX {
                let Input::Event(Event::Delivery(delivery)) = peer.wait_for(is_for_checkpoint).await? else {
                    return Err(Problem::Cancelled);
                };
                self.unacked.push(delivery.tag);

                let Some(encoded) = self.signer.verify(&delivery.message.body) else { continue };
                let record = Record::decode(encoded).ok_or(Problem::MalformedCheckpoint)?;

                if record.stamp == stamp {
                    return Ok(checkpoint);
                }
                checkpoint = Some(record).filter(|record| record.progress.is_some()).or(checkpoint);
            }
            Err(Problem::Flood)
        };
        timeout(REPLY_TIMEOUT, reading).await.map_err(|_| Problem::Timeout)?
    }
}

fn is_for_checkpoint(input: &Input) -> bool {
    match input {
        Input::Event(Event::Delivery(delivery)) => delivery.consumer_tag == CONSUMER_TAG,
        Input::Event(Event::Cancelled { consumer_tag, .. }) => *consumer_tag == CONSUMER_TAG,
        _ => false,
    }
}

impl Record {
    /// The format version, and then big-endian numbers of 64 bits.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT_VERSION];
        bytes.put_u64(self.stamp.writer);
        bytes.put_u64(self.stamp.sequence);

        if let Some(Progress { origin, stored, delete_after, remaining }) = &self.progress {
            let setting = match delete_after {
                DeleteAfter::Never => [0, 0],
                DeleteAfter::QueueLength => [1, 0],
                DeleteAfter::Count(count) => [2, *count],
            };
            let remaining = [remaining.is_some().into(), remaining.unwrap_or(0)];
            let ranges = stored.ranges().flat_map(|range| [range.start, range.end]);

            bytes.put_slice(origin);
            setting.into_iter().chain(remaining).chain(ranges).for_each(|number| bytes.put_u64(number));
        }
        bytes
    }

    /// Reverses [`Self::encode`].
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.try_get_u8().ok()? != FORMAT_VERSION {
            return None;
        }
        let [writer, sequence] = next_pair(&mut bytes)?;
        let stamp = Stamp { writer, sequence };
        if bytes.is_empty() {
            return Some(Self { stamp, progress: None });
        }

        let origin = bytes.try_get_u128().ok()?.to_be_bytes();
        let delete_after = match next_pair(&mut bytes)? {
            [0, 0] => DeleteAfter::Never,
            [1, 0] => DeleteAfter::QueueLength,
            [2, count] => DeleteAfter::Count(count),
            _ => return None,
        };
        let [is_known, remaining] = next_pair(&mut bytes)?;

        if !bytes.len().is_multiple_of(size_of::<[u64; 2]>()) {
            return None;
        }
        let ranges =
            std::iter::from_fn(|| next_pair(&mut bytes)).take(RANGES_MAX).map(|[start, end]| start..end);
        let stored = Positions::from_ranges(ranges)?;

        let remaining = (is_known != 0).then_some(remaining);
        Some(Self { stamp, progress: Some(Progress { origin, stored, delete_after, remaining }) })
    }
}

fn next_pair(bytes: &mut &[u8]) -> Option<[u64; 2]> {
    Some([bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_of_a_checkpoint_cannot_write_another() {
        let signer = Signer::new(&[7; 16]);
        let message = signer.sign(b"positions 1 to 2");
        assert_eq!(signer.verify(&message), Some(&b"positions 1 to 2"[..]));

        let forged = [&message[..SIGNATURE_BYTES], &b"positions 1 to 9"[..]].concat();
        assert_eq!(signer.verify(&forged), None);
        assert_eq!(signer.verify(b"short"), None);
        assert_eq!(Signer::new(&[8; 16]).verify(&message), None);
    }

    fn checkpoint() -> Record {
        let progress = Progress {
            origin: *b"sixteen bytes id",
            stored: Positions::from_ranges([3..5, 8..9].into_iter()).unwrap(),
            delete_after: DeleteAfter::Count(40),
            remaining: Some(30),
        };

        Record { stamp: Stamp { writer: 1, sequence: 2 }, progress: Some(progress) }
    }

    quorate_fuzz::frozen_format!(
        link_checkpoint,
        write: || Signer::new(&[7; 16]).sign(&checkpoint().encode()).to_vec(),
        read: |bytes| {
            let record = Signer::new(&[7; 16]).verify(bytes).unwrap();
            assert_eq!(Record::decode(record), Some(checkpoint()));
        },
    );

    #[test]
    fn checkpoint_of_a_newer_format_is_not_read() {
        let mut bytes = checkpoint().encode();
        bytes[0] += 1;

        assert_eq!(Record::decode(&bytes), None);
    }
}
