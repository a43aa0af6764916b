//! `Reader.Trace`: searches the journal of a virtual host. Where this node has a gap, another replica continues the search.

use super::story::{Present, StoryView};
use super::{beyond_end, find_topic};
use crate::admin::node_status::NodeStatus;
use quorate_auth::Caller;
use quorate_consensus::Group;
use quorate_journal::{Gap, Position, Search, Target};
use quorate_machine::{MessageRef, NodeRecord, TopicView, VhostState};
use quorate_types::{Millis, Refusal};
use quorate_wire::{peer, v1};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A call that has found nothing in this many bytes returns a cursor, so that its client can show the progress.
const CALL_BYTES: u64 = 64 << 20;

/// The longest wait for another node, and for a majority. The answer then has a gap, or lacks a name.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica records an entry a moment after it has applied it.
const RECORDING_WAIT: Duration = Duration::from_millis(50);

/// How often the present state is read at most, if the messages keep changing.
const READINGS_MAX: usize = 3;

struct Tracer<'a> {
    local: &'a NodeStatus,
    replica: Group,
    /// The other replicas. One that fails to answer is removed.
    peers: Vec<NodeRecord>,
    search: Search,
}

pub(crate) async fn trace(
    local: &NodeStatus,
    request: &v1::TraceRequest,
    caller: Caller,
) -> Result<v1::TraceResponse, Refusal> {
    let gateway = &local.gateway;
    let group = gateway.group_of(&request.vhost).await?;
    let replica = gateway.serving_group(group)?.group;
    let is_stale = request.linearizable
        && gateway.caught_up_replica(group, Instant::now() + PEER_TIMEOUT).await.is_err();

    let mut tracer = Tracer::new(local, replica, request).await?;
    if let Some(cursor) = tracer.read(CALL_BYTES).await {
        return Ok(v1::TraceResponse { next: Some(cursor), ..Default::default() });
    }
    let present = tracer.read_present().await;
    tracer.find_names(&present).await;

    let mut search = tracer.search;
    if is_stale {
        search.add_gap(Gap { from: search.end.at, until: local.wall_clock() });
    }

    let view = StoryView::new(&caller, request, &search.consumer_names)?;
    let stories = Vec::from_iter(
        search.stories.iter().zip(&present).filter_map(|(story, present)| view.show(story, present)),
    );
    Ok(v1::TraceResponse { has_more: search.has_more, stories, gaps: gaps_to_proto(&search), next: None })
}

/// Serves `Peers.SearchJournal`.
pub(crate) async fn continue_search(
    local: &NodeStatus,
    request: &peer::JournalSearch,
) -> Result<peer::JournalSearch, Refusal> {
    let mut search =
        Search::decode(&request.search).ok_or_else(|| Refusal::invalid("the search is malformed"))?;

    if request.names_only {
        local.journal.find_consumer_names(&mut search).await;
    } else {
        local.journal.advance(&mut search).await;
    }
    Ok(peer::JournalSearch { search: search.encode(), ..Default::default() })
}

impl<'a> Tracer<'a> {
    async fn new(local: &'a NodeStatus, replica: Group, request: &v1::TraceRequest) -> Result<Self, Refusal> {
        let mut since = Millis::new(request.since_ms);
        let mut target = Target::id(&request.id);

        if let Some(routing_key) = request.routing_key.as_ref().filter(|_| request.id.is_empty()) {
            target = Target::routing_key(&request.topic, routing_key);
        } else if request.id.is_empty() {
            let is_ahead = |view: &TopicView| request.offset >= view.next_offset;
            let (_, topic) =
                Box::pin(find_topic(&local.gateway, &request.vhost, &request.topic, false, is_ahead)).await?;
            if is_ahead(&topic) {
                return Err(beyond_end(request.offset, &topic));
            }

            target = Target::Message(MessageRef { topic: topic.id, offset: request.offset });
            let stored = replica.read(|machine| machine.vhost()?.locate(topic.id, request.offset, 1).pop());
            since = stored.map_or(since, |slice| slice.timestamp);
        }

        let timeline = replica.read(|machine| machine.vhost().map_or(0, VhostState::timeline));
        let mut search = Search::new(replica.id(), timeline, target, since);
        search.until = request.until_ms.map(Millis::new);
        if let Some(cursor) = &request.cursor {
            search.next = Position { index: cursor.index, at: Millis::new(cursor.at_ms) };
            for gap in &cursor.gaps {
                search.add_gap(Gap { from: Millis::new(gap.from_ms), until: Millis::new(gap.until_ms) });
            }
        }

        let silent = local.gateway.silent_nodes();
        let mut peers = local.state.read(|system| system.serving_nodes()).unwrap_or_default();
        peers.retain(|peer| {
            peer.node != local.me() && replica.has_member(peer.node) && !silent.contains(&peer.node)
        });
        Ok(Self { local, replica, peers, search })
    }

    /// Reads up to the last applied entry. Returns a cursor instead, if `bytes_max` have passed without a result.
    async fn read(&mut self, bytes_max: u64) -> Option<v1::TraceCursor> {
        self.search.end = self.replica.read(|machine| Position {
            index: machine.applied().map_or(0, |id| id.index),
            at: machine.now(),
        });

        while !self.search.is_finished() {
            if self.search.read_bytes >= bytes_max && !self.search.has_found() {
                let Position { index, at } = self.search.next;
                let percent = self.local.journal.percent_searched(&self.search).await;
                return Some(v1::TraceCursor {
                    index,
                    at_ms: at.get(),
                    gaps: gaps_to_proto(&self.search),
                    percent,
                });
            }

            let mut has_advanced = self.advance().await;
            if !has_advanced && !self.search.knows_end_of_gap() {
                sleep(RECORDING_WAIT).await;
                has_advanced = self.advance().await;
            }
            if !has_advanced {
                self.search.skip_gap();
            }
        }
        None
    }

    async fn advance(&mut self) -> bool {
        let moves_before = self.search.moves;
        self.local.journal.advance(&mut self.search).await;

        for peer in self.peers.clone() {
            if self.search.moves == moves_before {
                self.ask(&peer, false).await;
            }
        }
        self.search.moves != moves_before
    }

    /// The copies of each story that still exist. A copy that ends just now must appear either here or in the journal.
    async fn read_present(&mut self) -> Vec<Vec<Present>> {
        let mut present = Vec::new();

        for reading in 1..=READINGS_MAX {
            let stories = self.search.stories.clone();
            present.clear();
            for story in &stories {
                present.push(Present::of(story, &self.replica).await);
            }

            if reading < READINGS_MAX {
                self.read(u64::MAX).await;
            }
            if self.search.stories == stories {
                break;
            }
        }
        present
    }

    async fn find_names(&mut self, present: &[Vec<Present>]) {
        self.search.want_consumer_names(present.iter().flatten().filter_map(|copy| copy.holder));
        self.local.journal.find_consumer_names(&mut self.search).await;

        for peer in self.peers.clone() {
            if self.search.lacks_consumer_names() {
                self.ask(&peer, true).await;
            }
        }
    }

    async fn ask(&mut self, peer: &NodeRecord, names_only: bool) {
        let peers = &self.local.parts.peers;
        let request = peer::JournalSearch {
            link: Some(peers.link(peer.voter())),
            search: self.search.encode(),
            names_only,
        };
        let answer = async {
            let response = peers.client(peer.node).search_journal(request).await.ok()?;
            Search::decode(&response.get_ref().search)
        };

        match timeout(PEER_TIMEOUT, Box::pin(answer)).await {
            Ok(Some(search)) => self.search = search,
            _ => self.peers.retain(|other| other.node != peer.node),
        }
    }
}

fn gaps_to_proto(search: &Search) -> Vec<v1::JournalGap> {
    search
        .gaps
        .iter()
        .map(|gap| v1::JournalGap { from_ms: gap.from.get(), until_ms: gap.until.get() })
        .collect()
}
