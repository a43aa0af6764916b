//! The owner of a client session or a producer.

use crate::message::options::KeyHash;
use serde::{Deserialize, Serialize};

/// The client that opened a session. Sessions, producers and cached replies are limited per owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SessionOwner {
    /// The hash of a user's name. No other user may use the session.
    User(KeyHash),
    /// The hash of the client's IP address, while authentication is off. Any client may use the session, because addresses change.
    Address(KeyHash),
}

impl SessionOwner {
    /// Whether `client` may use a session of this owner.
    pub fn admits(self, client: Self) -> bool {
        match (self, client) {
            (Self::User(owner), Self::User(user)) => owner == user,
            (Self::Address(_), _) | (_, Self::Address(_)) => true,
        }
    }

    /// The owner of a producer after `client` has reopened it. A producer that was created without authentication passes to its first user.
    pub(crate) fn after_takeover_by(self, client: Self) -> Self {
        match client {
            Self::User(_) => client,
            Self::Address(_) => self,
        }
    }
}
