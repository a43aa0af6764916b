//! Linearizable reads (Raft thesis §6.4). The leader confirms with a majority that it still leads, and returns a *read
//! index* that covers every committed entry. The read waits until the local replica has applied that index.

use super::Gateway;
use super::calls::group_stopping;
use futures::future::BoxFuture;
use quorate_consensus::Group;
use quorate_types::{Backoff, GroupId, Reason, Refusal, Voter, simulation};
use quorate_wire::peer;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

impl Gateway {
    /// Returns the group's local replica once it has applied every operation that was confirmed before the call.
    ///
    /// # Errors
    /// `NOT_READY` if this node has no replica; `UNAVAILABLE` if the replica stops; `NO_QUORUM` if the deadline passes.
    pub(crate) fn caught_up_replica(
        &self,
        group: GroupId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Group, Refusal>> {
        Box::pin(async move {
            let replica = self.local_group(group)?.group;
            let caught_up = async {
                let index = self.read_index(&replica).await;
                replica.wait_applied(index).await
            };
            match timeout_at(deadline, caught_up).await {
                Ok(Ok(())) => Ok(replica),
                Ok(Err(_stopped)) => Err(group_stopping(group)),
                Err(_elapsed) => {
                    let text = format!(
                        "no majority of group {group} answered in time: this node's state may be stale"
                    );
                    Err(Refusal::new(Reason::NoQuorum, text))
                }
            }
        })
    }

    /// Like [`Self::caught_up_replica`], for the group of a virtual host.
    pub(crate) async fn replica_of(&self, vhost: &str) -> Result<Group, Refusal> {
        self.caught_up_replica(Box::pin(self.group_of(vhost)).await?, self.deadline()).await
    }

    /// Requests a read index from the current leader, and retries until one answers.
    pub(crate) async fn read_index(&self, replica: &Group) -> u64 {
        let mut leadership = replica.leadership();
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
        loop {
            let current = leadership.borrow_and_update().clone();
            if simulation::bug_enabled("read without a quorum check") {
                return 0;
            }
            let index = match (current.is_leader, current.leader) {
                (true, _) => replica.read_index().await.ok(),
                (false, Some(leader)) => {
                    tokio::select! {
                        biased;
                        index = self.remote_read_index(replica.id(), leader) => index,
                        Ok(()) = leadership.changed() => continue,
                    }
                }
                (false, None) => None,
            };
            if let Some(index) = index {
                return index;
            }
            tokio::select! {
                biased;
                // If the sender is dropped, this branch is disabled and the caller's deadline ends the loop.
                Ok(()) = leadership.changed() => {}
                () = sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// One attempt to get a read index from another node.
    pub(crate) async fn remote_read_index(&self, group: GroupId, leader: Voter) -> Option<u64> {
        let mut client = self.inner.parts.peers.client(leader.node);
        let request =
            peer::ReadIndexRequest { link: Some(self.inner.parts.peers.link(leader)), group: group.get() };
        let response = timeout(Duration::from_secs(1), client.read_index(request)).await;
        Some(response.ok()?.ok()?.into_inner().index)
    }
}
