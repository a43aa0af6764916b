//! Links: named tasks that move messages, and that the leader of the virtual host runs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quorate_types::UserName;
use serde::{Deserialize, Serialize};

use crate::KeyHash;

/// Identifies a link from its creation to its deletion. It is random and secret, because it proves who wrote a link's checkpoint.
pub type LinkId = [u8; 16];

/// The row of a link. The state machine does not interpret the definition.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The kind and the name.
    pub key: LinkKey,
    /// Stays the same when the definition is replaced.
    pub id: LinkId,
    /// The user with whose permissions the link acts. `None` if a node has stored the link, or if authentication was off.
    pub owner: Option<UserName>,
    /// Whether the link is stopped, and why.
    pub pause: LinkPause,
    /// Whether the link comes from a backup or a promoted standby, and has not been resumed since. Its original may still run, and use the same queues.
    pub is_restored: bool,
    /// Whether the row only remains until the leader has deleted the queues of the link. Its key is free for another link.
    pub is_deleted: bool,
    /// Number of restarts that were requested. The leader notices a request by this number.
    pub restarts: u32,
    /// A JSON text, which can contain passwords.
    pub definition: String,
}

impl Link {
    /// Creates the row of a new link that runs.
    pub fn new(key: LinkKey, id: LinkId, owner: Option<UserName>, definition: String) -> Self {
        Self {
            key,
            id,
            owner,
            pause: LinkPause::None,
            is_restored: false,
            is_deleted: false,
            restarts: 0,
            definition,
        }
    }

    /// The key of the row.
    pub(crate) fn hash(&self) -> KeyHash {
        if self.is_deleted { Self::hash_when_deleted(&self.id) } else { self.key.hash() }
    }

    /// The first byte is not that of any kind, so no name has the same hash.
    pub(crate) fn hash_when_deleted(id: &LinkId) -> KeyHash {
        KeyHash::of(&[&[u8::MAX][..], &id[..]].concat())
    }

    /// Whether the link is stopped until it is resumed.
    pub fn is_paused(&self) -> bool {
        self.pause != LinkPause::None
    }
}

/// Why a link is stopped until it is resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkPause {
    /// The link runs.
    None,
    /// An operator, an import or a restore has paused the link.
    Requested,
    /// The server of a webhook has answered with the status 410.
    DestinationGone,
    /// The definition was copied from a broker that may still run it. The link contacts no other server until it is resumed.
    Imported,
}

impl LinkPause {
    /// The result of an operator's choice.
    pub fn requested_if(is_paused: bool) -> Self {
        if is_paused { Self::Requested } else { Self::None }
    }
}

/// Names a link in its virtual host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkKey {
    /// The kind of the link.
    pub kind: LinkKind,
    /// The name, which is unique among the links of this kind.
    pub name: String,
}

/// The kinds of links. The first three are components of RabbitMQ's parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkKind {
    /// Moves messages from a source to a destination.
    Shovel,
    /// A broker from which federated queues and exchanges receive messages.
    FederationUpstream,
    /// A named list of upstreams.
    FederationUpstreamSet,
    /// A shovel that the broker has defined for an operator's move. It may declare its checkpoint queue, unlike its owner.
    Move,
}

/// A change of one link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkChange {
    /// Adds a link, or replaces the definition and the owner of an existing one. A paused link stays paused. Answer:
    /// [`crate::Answer::Created`].
    Put(Arc<Link>),
    /// Deletes a link. Its row remains in [`Links::deleted`].
    Delete(LinkKey),
    /// Pauses or resumes a link.
    SetPaused(LinkKey, LinkPause),
    /// Makes the leader stop a link and start it again.
    Restart(LinkKey),
    /// Deletes a link that has done its work. Does nothing if the link was deleted or got another definition since.
    Finish(Arc<Link>),
    /// Removes the row of a deleted link, after the leader has deleted its queues. Does nothing if there is no such row.
    Forget(LinkId),
}

/// The links of a virtual host. A copy shares the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links(pub(crate) BTreeMap<KeyHash, Arc<Link>>);

impl Links {
    /// The links that are not deleted, in an order that is the same on every replica.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.0.values().filter(|link| !link.is_deleted)
    }

    /// The deleted links whose queues the leader must still delete.
    pub fn deleted(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.0.values().filter(|link| link.is_deleted)
    }

    /// Looks up a link.
    pub fn get(&self, key: &LinkKey) -> Option<&Arc<Link>> {
        self.0.get(&key.hash())
    }

    /// Whether the virtual host has no link, and no row of a deleted one.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl LinkKey {
    /// Creates a key.
    pub fn new(kind: LinkKind, name: impl Into<String>) -> Self {
        Self { kind, name: name.into() }
    }

    /// The key of a row has a fixed size, so it cannot hold the name.
    pub(crate) fn hash(&self) -> KeyHash {
        KeyHash::of(&[&[self.kind as u8], self.name.as_bytes()].concat())
    }
}

impl LinkKind {
    /// Every kind.
    pub const ALL: [Self; 4] =
        [Self::Shovel, Self::FederationUpstream, Self::FederationUpstreamSet, Self::Move];

    /// The name of the kind, as RabbitMQ's parameters have it.
    pub fn component(self) -> &'static str {
        match self {
            Self::Shovel => "shovel",
            Self::FederationUpstream => "federation-upstream",
            Self::FederationUpstreamSet => "federation-upstream-set",
            Self::Move => "move",
        }
    }

    /// The inverse of [`Self::component`].
    pub fn from_component(component: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.component() == component)
    }
}

impl fmt::Display for LinkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind.component(), self.name)
    }
}

/// Leaves out the secrets.
impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, owner, pause, restarts, .. } = self;

        f.debug_struct("Link")
            .field("key", key)
            .field("owner", owner)
            .field("pause", pause)
            .field("restarts", restarts)
            .finish_non_exhaustive()
    }
}
