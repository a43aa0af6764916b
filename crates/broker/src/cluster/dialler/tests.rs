//! Tests of diallers that connect over loopback.

use super::*;
use futures::StreamExt;
use quorate_storage::SimDisk;
use quorate_wire::{Listen, TcpNet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;

const CLUSTER: u128 = 7;

/// A process that accepts connections, and returns every byte that it receives on them.
struct Process {
    dialler: Dialler,
    address: String,
    listener: JoinHandle<()>,
}

impl Process {
    /// `ids` has the cluster's ID, and then its former ones.
    async fn start(node: u64, ids: &[u128], peers: &[(u64, &Self)]) -> Self {
        let mut port = TcpNet.bind("127.0.0.1:0").await.unwrap();
        let address = port.address.to_string();
        let mut ids = ids.iter().map(|id| ClusterId::new(*id).to_string());
        let own = Hello {
            node,
            process: port.address.port().into(),
            address: address.clone(),
            cluster_id: ids.next().unwrap_or_default(),
            former_cluster_ids: ids.collect(),
            ..Hello::default()
        };
        let peers = peers.iter().map(|(node, peer)| (NodeId::new(*node), peer.address.clone())).collect();
        let dialler = Dialler::new(Arc::new(TcpNet), own, AddressBook::new(peers, PeerList::new()));

        let accepting = dialler.clone();
        let listener = tokio::spawn(async move {
            while let Some(Ok(connection)) = port.incoming.next().await {
                tokio::spawn(echo(accepting.clone(), connection));
            }
        });
        Self { dialler, address, listener }
    }

    async fn open(&self, node: u64) -> io::Result<Socket> {
        self.dialler.open(NodeId::new(node)).await
    }

    async fn error_of(&self, node: u64) -> String {
        self.open(node).await.map(drop).unwrap_err().to_string()
    }

    /// Accepts no more connections, and keeps the open ones.
    async fn close_port(&mut self) {
        self.listener.abort();
        (&mut self.listener).await.unwrap_err();
    }
}

async fn echo(dialler: Dialler, connection: Connection) -> io::Result<u64> {
    let (mut input, mut output) = tokio::io::split(dialler.accept(connection).await?);
    tokio::io::copy(&mut input, &mut output).await
}

async fn works(socket: &mut Socket) -> bool {
    socket.write_u8(1).await.is_ok() && socket.read_u8().await.is_ok()
}

#[tokio::test]
async fn neither_end_keeps_a_connection_to_the_wrong_node_or_cluster() {
    let third = Process::start(3, &[CLUSTER], &[]).await;
    let stranger = Process::start(4, &[8], &[]).await;
    let first = Process::start(1, &[CLUSTER], &[(2, &third), (4, &stranger)]).await;

    assert_eq!(first.error_of(2).await, "the address leads to node 3, not to node 2");
    assert!(first.error_of(4).await.contains("a node of cluster"));
    assert_eq!(first.dialler.stranger_at(NodeId::new(4)), Some(ClusterId::new(8)));
    assert!(third.dialler.known_nodes().is_empty() && stranger.dialler.known_nodes().is_empty());

    let mut socket = TcpNet.open(&third.address).await.unwrap();
    hello::write(&mut socket, &first.dialler.hello_to(NodeId::new(2))).await.unwrap();
    hello::read(&mut socket).await.unwrap();
    assert!(!works(&mut socket).await);
}

#[tokio::test]
async fn empty_and_recovered_nodes_are_reached_in_both_directions() {
    for ids in [&[][..], &[8, CLUSTER]] {
        for (callee_ids, caller_ids) in [(ids, &[CLUSTER][..]), (&[CLUSTER], ids)] {
            let callee = Process::start(1, callee_ids, &[]).await;
            let caller = Process::start(2, caller_ids, &[(1, &callee)]).await;

            assert!(works(&mut caller.open(1).await.unwrap()).await);
        }
    }
}

#[tokio::test]
async fn empty_node_looks_for_a_listed_node_only_at_its_listed_address() {
    let listed = Process::start(1, &[], &[]).await;
    let empty = Process::start(3, &[], &[(1, &listed)]).await;
    let stranger = Process::start(1, &[8], &[(3, &empty)]).await;

    stranger.open(3).await.unwrap();
    assert!(works(&mut empty.open(1).await.unwrap()).await);
    assert_eq!(empty.dialler.addresses_of(NodeId::new(1)), [listed.address]);
}

#[tokio::test]
async fn second_process_is_refused_until_the_first_stops_answering() {
    let other = Process::start(1, &[CLUSTER], &[]).await;
    let mut first = Process::start(2, &[CLUSTER], &[(1, &other)]).await;
    let second = Process::start(2, &[CLUSTER], &[(1, &other)]).await;
    let mut from_first = first.open(1).await.unwrap();
    let mut to_first = other.open(2).await.unwrap();

    assert!(second.error_of(1).await.ends_with(&format!("node 2 already runs at {}", first.address)));
    assert!(second.dialler.refusal().is_some());
    assert!(works(&mut from_first).await && works(&mut to_first).await);

    first.close_port().await;
    assert!(works(&mut second.open(1).await.unwrap()).await);
    assert_eq!(second.dialler.refusal(), None);
    assert_eq!(other.dialler.address_of(NodeId::new(2)), Some(second.address));
    assert!(!works(&mut from_first).await && !works(&mut to_first).await);
}

#[tokio::test]
async fn replaced_machine_is_not_dialled_while_its_successor_answers() {
    let replaced = Process::start(2, &[CLUSTER], &[]).await;
    let successor = Process::start(2, &[CLUSTER], &[]).await;
    let restarted = Process::start(1, &[CLUSTER], &[]).await;
    let list = |process: &Process| PeerList::from([(NodeId::new(2), process.address.clone())]);
    *restarted.dialler.0.book.lock() = AddressBook::new(list(&replaced), list(&successor));

    restarted.open(2).await.unwrap();
    assert_eq!(restarted.dialler.address_of(NodeId::new(2)), Some(successor.address));
}

#[tokio::test]
async fn node_that_was_left_behind_does_not_block_its_successor() {
    let left_behind = Process::start(2, &[CLUSTER], &[]).await;
    let recovered = Process::start(1, &[8, CLUSTER], &[(2, &left_behind)]).await;
    let mut to_left_behind = recovered.open(2).await.unwrap();

    let successor = Process::start(2, &[], &[(1, &recovered)]).await;
    successor.open(1).await.unwrap();
    assert!(!works(&mut to_left_behind).await);

    let returned = Process::start(2, &[CLUSTER], &[(1, &recovered)]).await;
    assert!(works(&mut returned.open(1).await.unwrap()).await);
    assert_eq!(recovered.dialler.address_of(NodeId::new(2)), Some(successor.address));
}

#[tokio::test]
async fn node_that_was_left_behind_reaches_the_nodes_that_have_joined_since() {
    let promoted = Process::start(11, &[8, CLUSTER], &[]).await;
    let joined = Process::start(12, &[8, CLUSTER], &[(11, &promoted)]).await;
    joined.open(11).await.unwrap();

    let returned = Process::start(1, &[CLUSTER], &[(11, &promoted)]).await;
    returned.open(11).await.unwrap();
    assert!(works(&mut returned.open(12).await.unwrap()).await);
}

#[tokio::test]
async fn nodes_that_are_not_listed_find_each_other_through_a_listed_one() {
    let listed = Process::start(1, &[CLUSTER], &[]).await;
    let fourth = Process::start(4, &[CLUSTER], &[(1, &listed)]).await;
    let fifth = Process::start(5, &[CLUSTER], &[(1, &listed)]).await;

    for (caller, callee) in [(&fourth, 1), (&fifth, 1), (&fifth, 4), (&fourth, 5), (&listed, 4)] {
        assert!(works(&mut caller.open(callee).await.unwrap()).await);
    }
}

#[tokio::test]
async fn node_with_a_new_address_ignores_the_stored_ones() {
    let disk = SimDisk::new(1).mount();
    let me = NodeId::new(1);
    let stored = StoredAddresses([(me, "a:1".to_owned()), (NodeId::new(4), "d:1".to_owned())].into());
    stored.write(&*disk).await.unwrap();

    assert_eq!(StoredAddresses::read(&*disk, me, "a:1").await, stored);
    assert_eq!(StoredAddresses::read(&*disk, me, "copy:1").await, StoredAddresses::default());
}
