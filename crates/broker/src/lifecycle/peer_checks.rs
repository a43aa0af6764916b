//! The checks of each other node that heartbeats cannot make: for its exit, for large packets, and for the ends of relays.
//! Standbys take no part in them.

use super::health_check::CHECK_INTERVAL;
use crate::cluster::exit_watch;
use crate::cluster::health::Health;
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::peers::Peers;
use crate::cluster::relays::Relays;
use crate::cluster::state::ClusterState;
use futures::future::join3;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_consensus::TickSchedule;
use quorate_machine::{NodeRecord, System};
use quorate_types::NodeId;
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::peer::{EchoMessage, RelayList};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, sleep_until, timeout};
use tonic::transport::Channel;

/// The size of a large test message. It fills several packets, also with jumbo frames.
const LARGE_BYTES: usize = 32 << 10;
/// The time limit for the echo of a large message. With a new TLS connection, it takes up to seven round trips.
const LARGE_TIMEOUT: Duration = Duration::from_secs(1);
/// A link whose round trip takes longer is busy or down, so a failure of the large message would prove nothing.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(120);
/// The time between two comparisons of the relays that two nodes share.
const RELAY_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Runs the checks for all other nodes.
pub(super) struct PeerChecks {
    pub(super) peers: Peers,
    pub(super) health: Arc<Health>,
    pub(super) relays: Arc<Relays>,
    pub(super) state: ClusterState,
    pub(super) schedule: TickSchedule,
}

impl PeerChecks {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        let mut state = self.state.clone();
        let mut checks = FuturesUnordered::new();
        let mut checked = BTreeSet::new();

        loop {
            let new_peers = self.peers().into_iter().filter(|peer| checked.insert(peer.node));
            checks.extend(new_peers.map(|peer| self.check(peer)));

            tokio::select! {
                biased;
                is_running = state.wait_for_change() => if !is_running { return },
                Some(node) = checks.next() => { checked.remove(&node); }
            }
        }
    }

    /// Checks a node until it is removed or its record changes. Returns its ID.
    async fn check(&self, peer: NodeRecord) -> NodeId {
        let health = &self.health;
        let mut state = self.state.clone();
        let changed = async { while self.peers().contains(&peer) && state.wait_for_change().await {} };
        let watch_exit = exit_watch::watch(self.peers.pool.dialler(), health, self.peers.me.node, peer.node);

        tokio::select! {
            biased;
            () = changed => {}
            _ = join3(watch_exit, self.test_large_packets(&peer), self.compare_relays(&peer)) => {}
        }

        health.forget(peer.node);
        peer.node
    }

    fn peers(&self) -> Vec<NodeRecord> {
        let me = self.peers.me.node;
        if self.state.is_standby(me) {
            return Vec::new();
        }

        let mut nodes = self.state.read(System::serving_nodes).unwrap_or_default();
        nodes.retain(|record| record.node != me);
        nodes
    }

    /// Tests the link while any node makes no progress, and after a failure until it works again.
    async fn test_large_packets(&self, peer: &NodeRecord) {
        let health = &self.health;
        let mut has_failed = false;

        loop {
            sleep_until(self.schedule.next(CHECK_INTERVAL)).await;

            if has_failed || health.is_reported(|report| report.is_waiting) {
                let is_up = health.report_of(peer.node).is_some();
                has_failed = is_up && self.loses_large_packets(peer.node).await.unwrap_or(has_failed);
                health.set_loses_large_packets(peer.node, has_failed);
            }
        }
    }

    /// `None` if small messages do not pass quickly either.
    async fn loses_large_packets(&self, node: NodeId) -> Option<bool> {
        echo(self.peers.client(node), 0, ROUND_TRIP_MAX).await?;

        // A lost packet blocks its connection, so this one has a connection of its own.
        let own_connection = PeerPool::new(self.peers.pool.dialler().clone()).client(node);
        if echo(own_connection, LARGE_BYTES, LARGE_TIMEOUT).await.is_some() {
            return Some(false);
        }

        echo(self.peers.client(node), 0, ROUND_TRIP_MAX).await.map(|()| true)
    }

    async fn compare_relays(&self, peer: &NodeRecord) {
        loop {
            // Listed before the pause, in which the other node learns of the newest ones.
            let relays = self.relays.shared_with(peer.node);
            sleep(RELAY_CHECK_INTERVAL).await;

            let request = RelayList { link: Some(self.peers.link(peer.voter())), relays };
            if !request.relays.is_empty()
                && let Ok(Ok(ended)) =
                    timeout(RELAY_CHECK_INTERVAL, self.peers.client(peer.node).check_relays(request)).await
            {
                for id in ended.into_inner().relays {
                    self.relays.record_orphaned(peer.node, id);
                }
            }
        }
    }
}

/// `None` unless a message of this size returns in time.
async fn echo(mut peer: PeersClient<Channel>, bytes: usize, time_limit: Duration) -> Option<()> {
    let message = EchoMessage { content: vec![0; bytes].into() };
    timeout(time_limit, peer.echo(message)).await.ok()?.ok().map(drop)
}
