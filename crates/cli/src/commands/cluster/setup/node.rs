//! A node that is to be installed, and its configuration file.

use super::host::Host;

/// The default ports of `quorate serve`.
pub(super) const CLIENT_PORT: u16 = 7411;
const PEER_PORT: u16 = 7421;

/// The name of a node's directory, without the id.
pub(super) const DIRECTORY_PREFIX: &str = "node-";

#[derive(Debug, PartialEq, Eq)]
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

    /// Returns the text of `quorate.toml`. A node that is one of `peers` forms the cluster, and any other joins it.
    pub(super) fn configuration(&self, peers: &[Self]) -> String {
        let is_founder = peers.contains(self);
        let peers: Vec<String> = peers
            .iter()
            .map(|peer| format!("    \"{}={}\",", peer.id, peer.host.with_port(PEER_PORT)))
            .collect();

        format!(
            include_str!("configuration.txt"),
            node = self.id,
            peers = peers.join("\n"),
            join = !is_founder,
            any = if self.host.is_ipv6() { "[::]" } else { "0.0.0.0" },
            host = self.host.bracketed(),
            client_port = CLIENT_PORT,
            peer_port = PEER_PORT,
            first_user =
                if is_founder { "admin_password_file = \"/etc/quorate/admin-password\"\n" } else { "" },
        )
    }
}
