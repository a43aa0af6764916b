//! Inboxes for request/reply: an inbox queues the replies to one client's requests. Inboxes exist only in memory, and
//! only while their stream is open.

use crate::observe::metrics::DataMetrics;
use parking_lot::Mutex;
use quorate_types::{NodeId, Reason, Refusal, simulation};
use quorate_wire::v1;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum number of inboxes per node. Each client uses one.
const INBOXES_MAX: usize = 10_000;
/// Maximum number of replies queued in one inbox.
const REPLIES_MAX: usize = 1_000;
/// Maximum bytes queued in one inbox. A larger reply is accepted only into an empty inbox.
const INBOX_BYTES_MAX: usize = 4 << 20;
/// Bytes that an inbox may queue without using the shared budget. Other clients therefore still receive small replies
/// when a client that reads none of its inboxes has used up that budget.
const RESERVED_BYTES: usize = 16 << 10;
/// The byte budget that all inboxes share for replies beyond `RESERVED_BYTES`.
const SHARED_BYTES_MAX: usize = 64 << 20;
/// The fixed overhead in bytes that is counted for each reply.
const REPLY_OVERHEAD_BYTES: usize = 256;

/// The secret that opens an inbox. The client chooses it at random.
pub(crate) type Token = [u8; 16];

/// The public ID of an inbox: a hash of its token, because every reader of a request sees the reply address.
type InboxId = [u8; 16];

fn id_of(token: &Token) -> InboxId {
    let mut id = [0; 16];
    id.copy_from_slice(&digest(&SHA256, token).as_ref()[..16]);
    id
}

/// The reply address of an inbox. Its text form is `NODE.INBOX`, with the inbox ID in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) node: NodeId,
    pub(crate) inbox: InboxId,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:032x}", self.node, u128::from_be_bytes(self.inbox))
    }
}

impl FromStr for Address {
    type Err = Refusal;

    fn from_str(text: &str) -> Result<Self, Refusal> {
        let parse = || {
            let (node, inbox) = text.split_once('.')?;
            let is_hex = inbox.len() == 32 && inbox.bytes().all(|b| b.is_ascii_hexdigit());
            let inbox = u128::from_str_radix(inbox, 16).ok().filter(|_| is_hex)?;
            Some(Self { node: NodeId::new(node.parse().ok()?), inbox: inbox.to_be_bytes() })
        };
        parse().ok_or_else(|| {
            let text =
                format!("{text:?} is not an inbox address: use the address from the request unchanged");
            Refusal::invalid(text)
        })
    }
}

/// A reply that is queued for its stream. It holds its share of the byte budgets until it is dropped.
pub(crate) struct QueuedReply {
    pub(crate) reply: v1::InboxReply,
    _permit: OwnedSemaphorePermit,
    _shared_permit: Option<OwnedSemaphorePermit>,
}

/// All inboxes of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Inboxes {
    table: Arc<Mutex<BTreeMap<InboxId, Inbox>>>,
    shared_budget: Arc<Semaphore>,
    metrics: DataMetrics,
}

struct Inbox {
    replies: mpsc::Sender<QueuedReply>,
    budget: Arc<Semaphore>,
}

/// The receiving end of an inbox. Dropping it closes the inbox.
pub(crate) struct InboxReceiver {
    pub(crate) replies: mpsc::Receiver<QueuedReply>,
    pub(crate) id: InboxId,
    inboxes: Inboxes,
}

impl Inboxes {
    pub(crate) fn new(metrics: DataMetrics) -> Self {
        Self { table: Arc::default(), shared_budget: Arc::new(Semaphore::new(SHARED_BYTES_MAX)), metrics }
    }

    /// Opens an inbox. It replaces an open inbox with the same token, whose client has lost its connection.
    ///
    /// # Errors
    /// `LIMIT_REACHED` if the node already has the maximum number of inboxes.
    pub(crate) fn open(&self, token: Token) -> Result<InboxReceiver, Refusal> {
        let id = id_of(&token);
        let mut table = self.table.lock();
        if table.len() >= INBOXES_MAX && !table.contains_key(&id) {
            let text = format!("this node has reached its limit of {INBOXES_MAX} inboxes: use another node");
            return Err(Refusal::new(Reason::LimitReached, text));
        }
        let (replies, receiver) = mpsc::channel(REPLIES_MAX);
        table.insert(id, Inbox { replies, budget: Arc::new(Semaphore::new(INBOX_BYTES_MAX)) });
        Ok(InboxReceiver { replies: receiver, id, inboxes: self.clone() })
    }

    /// Queues a reply in an inbox.
    ///
    /// # Errors
    /// `NO_INBOX` if the inbox is not open. `OVERLOADED` if the inbox is full, or needs the shared budget and that is
    /// used up; the reply is then dropped and counted.
    pub(crate) fn put(&self, id: InboxId, reply: v1::InboxReply) -> Result<(), Refusal> {
        let (replies, budget) = match self.table.lock().get(&id) {
            Some(inbox) => (inbox.replies.clone(), Arc::clone(&inbox.budget)),
            None => return Err(no_inbox()),
        };
        let bytes = REPLY_OVERHEAD_BYTES + prost::Message::encoded_len(&reply);
        let bytes = u32::try_from(bytes.min(INBOX_BYTES_MAX)).unwrap_or(u32::MAX);
        let on_full = |_| self.drop_reply();
        let permit = Arc::clone(&budget).try_acquire_many_owned(bytes).map_err(on_full)?;
        let is_small = INBOX_BYTES_MAX - budget.available_permits() <= RESERVED_BYTES;
        let shared = (!is_small).then(|| Arc::clone(&self.shared_budget).try_acquire_many_owned(bytes));
        let shared = shared.transpose().map_err(on_full)?;
        match replies.try_send(QueuedReply { reply, _permit: permit, _shared_permit: shared }) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err(self.drop_reply()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(no_inbox()),
        }
    }

    fn drop_reply(&self) -> Refusal {
        self.metrics.replies_dropped.inc();
        let text = "reply dropped: the requester's inbox or the node's shared inbox space is full, because clients are not reading their replies";
        Refusal::new(Reason::Overloaded, text)
    }
}

impl Drop for InboxReceiver {
    fn drop(&mut self) {
        self.replies.close();
        let mut table = self.inboxes.table.lock();
        // If the entry is still open, it belongs to a newer stream that has reopened this inbox.
        if table.get(&self.id).is_some_and(|inbox| inbox.replies.is_closed()) {
            table.remove(&self.id);
        }
    }
}

/// The refusal for a reply whose inbox is not open.
pub(crate) fn no_inbox() -> Refusal {
    simulation::reached("reply found no inbox");
    let text = "the reply has no recipient: the requester has disconnected, or its node is down";
    Refusal::new(Reason::NoInbox, text)
}

#[cfg(test)]
#[path = "inboxes_fuzz.rs"]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    fn inboxes() -> Inboxes {
        Inboxes::new(DataMetrics::default())
    }

    fn open(inboxes: &Inboxes, token: u8) -> InboxReceiver {
        inboxes.open([token; 16]).unwrap_or_else(|_| unreachable!())
    }

    fn reply(bytes: usize) -> v1::InboxReply {
        let message = v1::Message { payload: vec![7; bytes].into(), ..Default::default() };
        v1::InboxReply { correlation_id: "1".to_owned(), message: Some(message) }
    }

    fn reason(put: Result<(), Refusal>) -> Option<Reason> {
        put.err().map(|refusal| refusal.reason)
    }

    #[test]
    fn address_round_trips_and_malformed_text_is_refused() {
        let address = Address { node: NodeId::new(3), inbox: [0xab; 16] };
        assert_eq!(address.to_string().parse(), Ok(address));
        for text in ["", "3", "3.", "x.00", "3.+b", "3.zz"] {
            assert_eq!(text.parse::<Address>().map_err(|r| r.reason), Err(Reason::InvalidArgument));
        }
    }

    #[test]
    fn reply_is_delivered_while_inbox_is_open() {
        let inboxes = inboxes();
        let mut mine = open(&inboxes, 1);
        let (id, other) = (mine.id, open(&inboxes, 2));
        assert_eq!(inboxes.put(id, reply(1)), Ok(()));
        assert!(mine.replies.try_recv().is_ok_and(|waiting| waiting.reply == reply(1)));
        assert!(mine.replies.try_recv().is_err());
        // After the inbox is reopened, dropping the old receiver does not close it.
        let again = open(&inboxes, 1);
        drop(mine);
        assert_eq!(inboxes.put(id, reply(1)), Ok(()));
        drop((again, other));
        assert_eq!(reason(inboxes.put(id, reply(1))), Some(Reason::NoInbox));
    }

    #[test]
    fn inbox_id_cannot_be_used_as_token() {
        let inboxes = inboxes();
        let mut mine = open(&inboxes, 1);
        let theirs = inboxes.open(mine.id);
        assert_eq!(inboxes.put(mine.id, reply(1)), Ok(()));
        assert!(mine.replies.try_recv().is_ok() && theirs.is_ok_and(|theirs| theirs.id != mine.id));
    }

    #[test]
    fn full_inbox_drops_replies_until_it_is_read() {
        let inboxes = inboxes();
        let mut inbox = open(&inboxes, 1);
        let fit = (0..).take_while(|_| inboxes.put(inbox.id, reply(1 << 20)).is_ok()).count();
        assert_eq!(fit, 3, "replies of 1 MiB that fit into 4 MiB");
        assert_eq!(reason(inboxes.put(inbox.id, reply(1 << 20))), Some(Reason::Overloaded));
        assert!(inbox.replies.try_recv().is_ok());
        assert_eq!(inboxes.put(inbox.id, reply(1 << 20)), Ok(()));
        while inbox.replies.try_recv().is_ok() {}
        let fit = (0..).take_while(|_| inboxes.put(inbox.id, reply(1)).is_ok()).count();
        assert_eq!(fit, REPLIES_MAX);
    }

    #[test]
    fn unread_inboxes_are_bounded_by_the_shared_budget() {
        let inboxes = inboxes();
        let large = reply(1 << 20);
        let fill = |inbox: &InboxReceiver| {
            (0..).take_while(|_| inboxes.put(inbox.id, large.clone()).is_ok()).count()
        };
        let unread: Vec<InboxReceiver> = (0..30).map(|token| open(&inboxes, token)).collect();
        assert_eq!(unread.iter().map(fill).sum::<usize>(), 63, "replies of 1 MiB that fit into 64 MiB");
        let read = open(&inboxes, 30);
        assert_eq!(reason(inboxes.put(read.id, large.clone())), Some(Reason::Overloaded));
        assert_eq!(inboxes.put(read.id, reply(8_000)), Ok(()), "a small reply needs no shared space");
        drop(unread);
        assert_eq!(inboxes.put(read.id, large.clone()), Ok(()));
    }
}
