//! Typed identifiers of clusters, nodes, Raft groups, log entries and the objects in a virtual host.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! ids {
    ($($(#[$meta:meta])* $name:ident,)*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub(crate) u64);

        impl $name {
            /// Wraps the number.
            pub const fn new(value: u64) -> Self {
                Self(value)
            }

            /// Returns the number.
            #[must_use]
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

ids! {
    /// Identifies a node. Chosen by the operator, 1 or more. It stays the same when the node loses its disk, unlike the
    /// [`Incarnation`].
    NodeId,
    /// A random number drawn when a data directory is created. A node that lost its disk rejoins with a new
    /// incarnation, so Raft never mistakes it for the voter whose log and vote were lost.
    Incarnation,
    /// Orders the sessions that a node opens with a group, so that a delayed request cannot replace a newer session.
    /// Despite the name, it increases with each new session, not only with each restart.
    BootId,
    /// Identifies a Raft group. Never reused.
    GroupId,
    /// Identifies a virtual host. Assigned by the system group, never reused.
    VhostId,
    /// Identifies a topic within a virtual host. Assigned by the state machine, never reused.
    TopicId,
    /// Identifies a queue within a virtual host. Assigned by the state machine, never reused.
    QueueId,
    /// Identifies a session with one Raft group. Operations in a session have sequence numbers, so that a retry is not
    /// applied twice. Assigned by the state machine, never reused.
    SessionId,
}

impl GroupId {
    /// The system group, which stores nodes, virtual hosts and the placement of all other groups.
    pub const SYSTEM: Self = Self(0);
}

impl SessionId {
    /// No session. If a client sends this, the node that received the request uses its own session.
    pub const NONE: Self = Self(0);
}

/// Identifies a cluster. Drawn at random when the cluster forms, and by each recovery. Displayed as 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterId(u128);

impl ClusterId {
    /// Wraps the number.
    pub const fn new(value: u128) -> Self {
        Self(value)
    }

    /// Draws a new ID.
    pub fn random(entropy: &dyn crate::Entropy) -> Self {
        Self(u128::from(entropy.next_u64()) << 64 | u128::from(entropy.next_u64()))
    }

    /// The lower half of the number.
    #[expect(clippy::cast_possible_truncation, reason = "the upper half is dropped on purpose")]
    pub const fn low_bits(self) -> u64 {
        self.0 as u64
    }

    /// Parses 32 hex digits. Returns `None` for any other text.
    pub fn parse(hex: &str) -> Option<Self> {
        let is_hex = hex.len() == 32 && hex.bytes().all(|b| b.is_ascii_hexdigit());
        is_hex.then(|| u128::from_str_radix(hex, 16).ok().map(Self)).flatten()
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl TryFrom<String> for ClusterId {
    type Error = String;

    fn try_from(hex: String) -> Result<Self, String> {
        Self::parse(&hex).ok_or_else(|| format!("{hex:?} is not a cluster id (32 hex digits)"))
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> Self {
        id.to_string()
    }
}

/// Identifies an attached consumer by the session of its node and a number that the node assigns. A restarted node
/// opens a new session, so a consumer id is never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConsumerId {
    /// The node's session with the virtual host.
    pub session: SessionId,
    /// Unique within the session.
    pub number: u64,
}

impl fmt::Display for ConsumerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.session, self.number)
    }
}

/// Identifies an entry in a group's Raft log. Ordered by term, then by index (Raft §5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// Index in the log; the first entry of a group has index 0.
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.term, self.index)
    }
}

/// The member id in a Raft group: a node in one incarnation. Learners have such an id too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Voter {
    /// The node.
    pub node: NodeId,
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
}

impl Voter {
    /// An id that no node has. A replica votes for it to enter a new term without supporting a candidate.
    pub const NOBODY: Self = Self { node: NodeId(0), incarnation: Incarnation(0) };
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}", self.node, self.incarnation.get())
    }
}

impl From<u64> for Voter {
    /// Creates a voter with incarnation 0. Only for tests, such as openraft's storage test suite, which identifies
    /// members by integers.
    fn from(node: u64) -> Self {
        Self { node: NodeId(node), incarnation: Incarnation(0) }
    }
}
