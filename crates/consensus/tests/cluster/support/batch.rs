//! Builds and commits entries for the test virtual host. It has one topic and one queue without consumers, so all
//! published blocks stay live.

use super::Cluster;
use bytes::Bytes;
use quorate_consensus::{Group, ProposeError};
use quorate_machine::{
    Answer, Batch, Declare, DeleteConditions, Envelope, KeyHash, MessageOptions, Op, Origin, Publish,
    PublishRun, Reply, SessionOp, SessionOwner, Start, VhostOp, block, entry,
};
use quorate_types::{Filter, LogId, Millis, QueueName, RoutingKey, SessionId, TopicName};
use std::time::Duration;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

pub fn topic() -> TopicName {
    TopicName::parse("orders").unwrap()
}

fn queue() -> QueueName {
    QueueName::parse("packer").unwrap()
}

fn batch(ops: Vec<Envelope>, block: Bytes) -> Batch {
    Batch { timestamp: Millis::new(1_000), ops, block }
}

fn leader_op(op: Op) -> Envelope {
    Envelope { origin: Origin::Unnumbered, op }
}

/// Returns an entry that only advances the state machine's time.
pub fn tick() -> Bytes {
    entry::encode(&batch(vec![leader_op(Op::Tick)], Bytes::new()))
}

/// Returns an entry whose bytes contain `name` but which has no block.
pub fn marker(name: &str) -> Bytes {
    let op = Op::Vhost(VhostOp::from(Declare::topic(TopicName::parse(name).unwrap(), Default::default())));
    entry::encode(&batch(vec![leader_op(op)], Bytes::new()))
}

/// Proposes an entry to `group` and waits for its replies.
pub async fn commit(group: &Group, bytes: Bytes, block: bool) -> Result<(LogId, Vec<Reply>), ProposeError> {
    let unknown = ProposeError::Unknown(group.id());
    let proposal = group.propose(bytes, block).await?;
    tokio::time::timeout(COMMIT_TIMEOUT, proposal.outcome).await.unwrap_or(Err(unknown))
}

/// A client's session with the virtual host.
pub struct Publisher {
    session: SessionId,
    sequence: u64,
}

impl Publisher {
    /// Opens the session, creates the topic and the queue, and binds them.
    pub async fn open(cluster: &Cluster) -> Self {
        let open = leader_op(Op::Session(SessionOp::OpenSession {
            owner: SessionOwner::Address(KeyHash::NONE),
            timeout: Duration::from_secs(3_600),
        }));
        let bytes = entry::encode(&batch(vec![open], Bytes::new()));
        let session = super::until("a session is open", || async {
            let group = cluster.group(cluster.leader().await);
            match commit(&group, bytes.clone(), false).await.ok()?.1.pop()? {
                Ok(Answer::SessionOpened { session }) => Some(session),
                other => panic!("{other:?}"),
            }
        })
        .await;
        let mut publisher = Self { session, sequence: 0 };
        publisher.execute(cluster, VhostOp::from(Declare::topic(topic(), Default::default()))).await;
        publisher.execute(cluster, VhostOp::from(Declare::queue(queue(), Default::default()))).await;
        let filter = Filter::parse("#").unwrap();
        publisher
            .execute(
                cluster,
                VhostOp::Bind {
                    topic: topic(),
                    queue: queue(),
                    selectors: vec![filter.into()],
                    start: Start::Latest,
                    create_topic: false,
                },
            )
            .await;
        publisher
    }

    /// Deletes the queue, so that no block stays live.
    pub async fn delete_queue(&mut self, cluster: &Cluster) {
        let op = VhostOp::DeleteQueue { queue: queue(), conditions: DeleteConditions::default() };
        let bytes = entry::encode(&batch(vec![self.envelope(op.into())], Bytes::new()));
        retry(cluster, bytes, false).await.1.unwrap();
    }

    fn envelope(&mut self, op: Op) -> Envelope {
        self.sequence += 1;
        Envelope { origin: Origin::Session { session: self.session, sequence: self.sequence }, op }
    }

    async fn execute(&mut self, cluster: &Cluster, op: VhostOp) {
        let bytes = entry::encode(&batch(vec![self.envelope(op.into())], Bytes::new()));
        let (_, reply) = retry(cluster, bytes, false).await;
        assert!(matches!(reply, Ok(Answer::Done | Answer::Created { .. })), "{reply:?}");
    }

    /// Returns an entry that publishes one message with the next sequence number.
    pub fn next_entry(&mut self, body: &[u8]) -> Bytes {
        let block = block::fragment(&[body]);
        let publish = Publish {
            topic: topic(),
            runs: vec![PublishRun {
                routing_key: RoutingKey::parse("a.b").unwrap(),
                count: 1,
                options: MessageOptions::default(),
            }],
            fragment_bytes: u32::try_from(block.len()).unwrap(),
            message_bytes_max: u32::try_from(body.len()).unwrap(),
            create_topic: false,
            mandatory: false,
        };
        let envelope = self.envelope(publish.into());
        entry::encode(&batch(vec![envelope], block))
    }

    /// Publishes one message, retrying with the same sequence number until it is confirmed. Returns its entry and
    /// offset.
    pub async fn publish(&mut self, cluster: &Cluster, body: &[u8]) -> (LogId, u64) {
        let bytes = self.next_entry(body);
        let (_, reply) = retry(cluster, bytes, true).await;
        match reply {
            Ok(Answer::Published { outcomes, log_id }) => {
                (log_id, outcomes[0].as_ref().unwrap().first_offset)
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Proposes an entry to the current leader, and retries until it is committed.
async fn retry(cluster: &Cluster, bytes: Bytes, block: bool) -> (LogId, Reply) {
    super::until("the entry is committed", || async {
        let group = cluster.group(cluster.leader().await);
        let (id, mut replies) = commit(&group, bytes.clone(), block).await.ok()?;
        assert_eq!(replies.len(), 1);
        Some((id, replies.remove(0)))
    })
    .await
}

/// Reads the only message of an entry, in the same way as for a delivery.
pub async fn body(group: &Group, index: u64) -> Option<Bytes> {
    let batch = group.entry(index).await.unwrap()?;
    let block = entry::block_of(&batch).expect("a block");
    Some(block::bodies(&block, 0, 1).unwrap().remove(0))
}

/// Returns the number of messages that this replica has applied to the topic.
pub fn stored_count(group: &Group) -> u64 {
    group.read(|machine| machine.vhost().and_then(|s| s.topic(&topic())).map_or(0, |view| view.next_offset))
}
