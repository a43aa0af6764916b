//! A node that is to be installed, and its configuration file.

use super::host::Host;
use serde::Serialize;

/// The default ports of `quorate serve`.
pub(super) const CLIENT_PORT: u16 = 7411;
const PEER_PORT: u16 = 7421;

/// The name of a node's directory, without the id.
pub(super) const DIRECTORY_PREFIX: &str = "node-";

/// How a node enters the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It forms the cluster together with its peers.
    Founder,
    /// It joins the cluster through its peers.
    Member,
    /// It joins through its peers, and never votes.
    Standby,
}

#[derive(Debug, Serialize)]
pub(super) struct Node {
    pub(super) id: u64,
    /// The host at which clients and other nodes reach the node.
    pub(super) host: Host,
    /// Further names in the node's certificate.
    pub(super) aliases: Vec<Host>,
}

impl Node {
    pub(super) fn directory_name(&self) -> String {
        format!("{DIRECTORY_PREFIX}{}", self.id)
    }

    /// Returns the host, followed by the aliases.
    pub(super) fn names(&self) -> Vec<String> {
        std::iter::once(&self.host).chain(&self.aliases).map(Host::to_string).collect()
    }

    /// Returns the text of `quorate.toml`.
    pub(super) fn configuration(&self, role: Role, peers: &[Self]) -> String {
        let is_founder = role == Role::Founder;
        let peers: Vec<String> = peers
            .iter()
            .map(|peer| format!("    \"{}={}\",", peer.id, peer.host.with_port(PEER_PORT)))
            .collect();

        format!(
            include_str!("configuration.txt"),
            node = self.id,
            peers = peers.join("\n"),
            join = !is_founder,
            standby = if role == Role::Standby { "standby = true\n" } else { "" },
            host = self.host.bracketed(),
            client_port = CLIENT_PORT,
            peer_port = PEER_PORT,
            first_user =
                if is_founder { "admin_password_file = \"/etc/quorate/admin-password\"\n" } else { "" },
        )
    }
}
