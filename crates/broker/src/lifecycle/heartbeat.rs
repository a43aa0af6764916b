//! Sends heartbeats to the other nodes.
//!
//! A heartbeat tells the leaders that this node is alive, so that they keep its sessions and consumers. It also reports
//! whether the node is short of disk or memory. A leader's response allows this node to deliver that group's messages
//! until half a session timeout after the heartbeat was sent (see `cluster::liveness`). Every response also reports the
//! peer's clock.

use super::failure::FailureSignal;
use crate::cluster::halt::Halt;
use crate::cluster::health::{EXIT_GRACE, Health};
use crate::cluster::leader_clock::LeaderClock;
use crate::cluster::liveness::{Liveness, quorum_age};
use crate::cluster::peers::Peers;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::limits::pressure::{Pressure, Shortage};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_consensus::{Group, Registry};
use quorate_machine::{Machine, NodeRecord, System};
use quorate_types::{GroupId, Millis, Reason, SessionId};
use quorate_wire::peer::{HeartbeatGroup, HeartbeatRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// While this node has news, or lacks the answer of a group's leader, heartbeats are this many times as frequent.
const UNANSWERED_SPEEDUP: u32 = 20;
/// A node that cannot refute its exit for this long closes its clients. The rest of [`EXIT_GRACE`] covers the time between two checks.
const SUSPICION_MAX: Duration = Duration::from_millis(200);

/// Sends heartbeats to all other nodes.
pub(super) struct Heartbeats {
    pub(super) gateway: Gateway,
    pub(super) peers: Peers,
    pub(super) leader_clock: LeaderClock,
    pub(super) liveness: Liveness,
    pub(super) health: Arc<Health>,
    pub(super) pressure: Arc<Pressure>,
    pub(super) registry: Registry,
    pub(super) state: ClusterState,
    pub(super) failure: FailureSignal,
}

impl Heartbeats {
    /// Sends heartbeats until the node stops.
    pub(super) async fn run(self) {
        let liveness = &self.liveness;
        let interval = liveness.heartbeat_interval();
        let schedule = self.registry.tick_schedule();

        // Each peer has at most one heartbeat in flight, so that a silent peer does not delay the others.
        let mut in_flight = FuturesUnordered::new();
        let mut awaited = BTreeSet::new();
        let mut started = self.registry.started();
        let mut news = self.health.news();
        let this = &self;

        loop {
            let regular = schedule.next(interval);
            let early = schedule.next(interval / UNANSWERED_SPEEDUP);
            let groups: Arc<[Group]> = self.registry.groups().into();
            groups.iter().for_each(|g| self.update_permission(g));
            self.pressure.set_silent_nodes(self.gateway.silent_nodes());
            let is_suspected = groups.iter().any(|g| self.is_suspected_for(Duration::ZERO, g));

            for peer in self.state.read(System::nodes).unwrap_or_default() {
                if peer.node != self.gateway.me().node && awaited.insert(peer.node) {
                    let groups = Arc::clone(&groups);
                    in_flight.push(async move {
                        this.send_heartbeat(&peer, &groups).await;
                        peer.node
                    });
                }
            }

            loop {
                // A group's consumers wait until its leader answers, so retry sooner if an answer is missing.
                let soon = Instant::now() + liveness.session_timeout() / 4;
                let may_deliver_all =
                    !groups.is_empty() && groups.iter().all(|g| liveness.may_deliver_at(g.id(), soon));
                let is_calm = may_deliver_all && !is_suspected && news.borrow().elapsed() > EXIT_GRACE;

                tokio::select! {
                    biased;
                    () = self.gateway.stopping().cancelled() => return,
                    Some(node) = in_flight.next() => {
                        awaited.remove(&node);
                    }
                    Ok(()) = started.changed() => break,
                    Ok(()) = news.changed() => break,
                    () = sleep_until(if is_calm { regular } else { early }) => break,
                }
            }
        }
    }

    /// Renews the permission to deliver for a group that this node leads, and revokes one that has ended. The last
    /// acknowledgement by a majority takes the place of a leader's heartbeat response.
    fn update_permission(&self, group: &Group) {
        let liveness = &self.liveness;
        if self.is_suspected_for(SUSPICION_MAX, group) {
            return liveness.revoke(group.id());
        }

        let now = Instant::now();
        if let Some(acked_at) = quorum_age(group).and_then(|age| now.checked_sub(age)) {
            liveness.record_answer(group.id(), acked_at);
        }
        if !liveness.may_deliver(group.id()) {
            liveness.revoke(group.id());
        }
    }

    fn is_suspected_for(&self, time: Duration, group: &Group) -> bool {
        self.health.is_suspected_for(time, || group.voting_nodes())
    }

    async fn send_heartbeat(&self, peer: &NodeRecord, groups: &[Group]) {
        let Self { gateway, peers, leader_clock, liveness, health, pressure, .. } = self;
        let led_by_peer: Vec<GroupId> =
            groups.iter().filter(|group| group.leader_node() == Some(peer.node)).map(Group::id).collect();
        // Read before the request is sent, so that the response cannot end a session that was opened after the request.
        let sessions: BTreeMap<GroupId, SessionId> =
            led_by_peer.iter().filter_map(|id| Some((*id, gateway.own_session_in(*id)?))).collect();
        let shortage = pressure.own();
        let stalled: BTreeSet<GroupId> =
            led_by_peer.iter().copied().filter(|id| health.is_stalled(*id)).collect();
        let request = HeartbeatRequest {
            link: Some(peers.link(peer.voter())),
            disk_low: shortage.disk,
            memory_high: shortage.memory,
            health: Some(health.own_report()),
            shortage_critical: shortage.critical,
            machine_version: Machine::VERSION,
            groups: led_by_peer
                .iter()
                .map(|id| HeartbeatGroup { group: id.get(), is_stalled: stalled.contains(id) })
                .collect(),
        };
        let mut client = peers.client(peer.node);
        let sent_at = Instant::now();
        let answer = match timeout(liveness.session_timeout() / 4, client.heartbeat(request)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) if is_removed(&status) => {
                return self.failure.halt(Halt::Removed).await;
            }
            Ok(Err(_)) | Err(_) => return,
        };
        leader_clock.record_peer_time(peer.node, sent_at, Millis::new(answer.clock_ms));
        if self.state.is_within_region(gateway.me().node, peer.node) {
            health.record_answer(peer.node, answer.health.unwrap_or_default());
        }

        for led_group in answer.led {
            let id = GroupId::new(led_group.group);
            liveness.record_leader_index(id, led_group.applied_index, sent_at);
            if stalled.contains(&id) {
                continue;
            }

            liveness.record_answer(id, sent_at);
            let shortage = Shortage {
                disk: led_group.disk_low,
                memory: led_group.memory_high,

                critical: led_group.shortage_critical,
            };
            pressure.record_leader(id, shortage);
            if !led_group.has_session
                && let Some(session) = sessions.get(&id)
                && let Ok(local_group) = gateway.local_group(id)
            {
                // The leader does not know this node's session, so open a new one.
                local_group.forwarder.renew(*session);
            }
        }
    }
}

/// Whether a peer answered that this incarnation of this node was removed from the cluster.
pub(super) fn is_removed(status: &tonic::Status) -> bool {
    quorate_wire::refusal_of(status).reason == Reason::NodeRemoved
}
