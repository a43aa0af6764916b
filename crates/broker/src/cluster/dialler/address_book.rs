//! [`AddressBook`]: where each node is, and which process runs as that node.

use super::tether::Tether;
use quorate_storage::{Disk, NewerFormat, StorageError, check_file_format, file};
use quorate_types::{ClusterId, NodeId};
use quorate_wire::peer::Hello;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The file in the data directory that holds the [`StoredAddresses`].
const PATH: &str = "addresses";
/// The most nodes that the book passes on or learns from one hello. A cluster has no more.
const NODES_MAX: usize = 100;

/// The peer address of each node.
pub(crate) type PeerList = BTreeMap<NodeId, String>;

/// The addresses of all nodes that this node has heard of. The replicated state is no source, because a copy of a cluster would
/// find the addresses of its original there.
#[derive(Debug, Default)]
pub(super) struct AddressBook(BTreeMap<NodeId, Entry>);

#[derive(Debug, Default)]
pub(super) struct Entry {
    /// From the setting `peers`.
    pub(super) configured: Option<String>,
    /// From the node's last hello. It is read from the disk while `process` is `None`.
    greeted: Option<String>,
    /// From the hello of a third node. Nodes that are not in `peers` find each other in this way.
    reported: Option<String>,
    /// The process that runs as the node, once it has sent a hello to this process.
    pub(super) process: Option<u64>,
    pub(super) tether: Tether,
    /// The cluster of the stranger that the last attempt to connect has reached instead of the node.
    pub(super) stranger: Option<ClusterId>,
}

impl Entry {
    /// The addresses to try: from the node's hello, then from `peers`, from the disk, and from other nodes.
    pub(super) fn addresses(&self) -> Vec<String> {
        let sources = if self.process.is_some() {
            [&self.greeted, &self.configured, &self.reported]
        } else {
            [&self.configured, &self.greeted, &self.reported]
        };

        let mut addresses = Vec::new();
        for address in sources.into_iter().flatten() {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// The address at which the node ran last, or is expected. A process that answers there has the right to be the node.
    pub(super) fn home(&self) -> Option<String> {
        self.greeted.clone().or_else(|| self.configured.clone())
    }
}

impl AddressBook {
    pub(super) fn new(configured: PeerList, stored: PeerList) -> Self {
        let mut book = Self::default();
        for (node, address) in configured {
            book.entry(node).configured = Some(address);
        }
        for (node, address) in stored {
            book.entry(node).greeted = Some(address);
        }
        book
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Entry> {
        self.0.get(&node)
    }

    pub(super) fn entry(&mut self, node: NodeId) -> &mut Entry {
        self.0.entry(node).or_default()
    }

    /// The first address of each node.
    pub(super) fn list(&self) -> PeerList {
        self.0
            .iter()
            .filter_map(|(node, entry)| Some((*node, entry.addresses().into_iter().next()?)))
            .collect()
    }

    /// Records that the sender of `hello` is its node from now on, and ends the connections with any other process of that node.
    pub(super) fn record(&mut self, hello: &Hello) -> Tether {
        for (node, address) in hello.addresses.iter().take(NODES_MAX) {
            self.entry(NodeId::new(*node)).reported = Some(address.clone());
        }

        let entry = self.entry(NodeId::new(hello.node));
        if entry.process.replace(hello.process) != Some(hello.process) {
            std::mem::take(&mut entry.tether).cut();
        }
        entry.greeted = Some(hello.address.clone());
        entry.tether.clone()
    }

    /// The addresses that this process has heard from the nodes themselves. A hello passes on no others.
    pub(super) fn first_hand(&self) -> BTreeMap<u64, String> {
        let heard = self.0.iter().filter(|(_, entry)| entry.process.is_some());

        heard.filter_map(|(node, entry)| Some((node.get(), entry.greeted.clone()?))).take(NODES_MAX).collect()
    }

    pub(super) fn to_store(&self) -> StoredAddresses {
        let greeted = self.0.iter().filter_map(|(node, entry)| Some((*node, entry.greeted.clone()?)));

        StoredAddresses(greeted.collect())
    }
}

/// The address from the last hello of each node, with this node's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredAddresses(pub(super) PeerList);

impl StoredAddresses {
    /// Checks that this binary can read the file.
    ///
    /// # Errors
    /// If a newer version has written it.
    pub(crate) async fn check_format(disk: &dyn Disk) -> Result<(), NewerFormat> {
        check_file_format(disk, PATH, Self::decode).await
    }

    /// Reads the addresses. A node whose own address has changed gets none: it may be a copy, and they would lead to the original.
    pub(super) async fn read(disk: &dyn Disk, me: NodeId, own_address: &str) -> Self {
        let bytes = file::read_checked(disk, PATH).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the stored addresses of the other nodes");
            None
        });
        let stored: Self = bytes.and_then(|bytes| Self::decode(&bytes).ok()).unwrap_or_default();

        match stored.0.get(&me) {
            Some(former) if former != own_address => {
                tracing::info!(former, "this node has a new address, so it ignores the stored addresses");
                Self::default()
            }
            _ => stored,
        }
    }

    pub(super) async fn write(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        file::replace_checked(disk, PATH, &self.encode()).await
    }

    fn encode(&self) -> Vec<u8> {
        // A map of numbers and strings always has a JSON form.
        serde_json::to_vec_pretty(self).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;
    use quorate_fuzz::{Codec, Target, run};

    #[test]
    fn fuzz_stored_addresses() {
        let codec = Codec { encode: StoredAddresses::encode, decode: StoredAddresses::decode };
        let target = Target::new(&codec);

        run!(|source, seen| {
            let addresses =
                (0..source.below(4) as u64).map(|node| (NodeId::new(node), source.text())).collect();
            target.check(source, seen, &StoredAddresses(addresses));
        });
    }

    fn two_nodes() -> StoredAddresses {
        StoredAddresses([1, 2].map(|node| (NodeId::new(node), format!("node-{node}:7421"))).into())
    }

    quorate_fuzz::frozen_format!(
        address_book,
        write: || two_nodes().encode(),
        read: |bytes| assert_eq!(StoredAddresses::decode(bytes).unwrap(), two_nodes()),
    );
}
