//! Applies the policies of a virtual host to its existing queues and exchanges.
//!
//! After each change of the policies, and at the start of its term, the leader visits all of them. So a change is completed
//! even if a node fails halfway. The leader also visits each new object, whose creator may have used outdated policies.

use super::block_work::LeaderTerm;
use crate::vhost::host_settings::HostSettings;
use futures::future::join_all;
use quorate_machine::{Entity, VhostState};
use quorate_topology::Declaration;
use quorate_types::{QueueId, Reason, TopicId};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};

/// The most topics, and the most queues, that are read at a time. Their changes share few log entries.
const STEP_OBJECTS_MAX: usize = 256;

/// The shortest time between two looks for work, so that a busy group does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The time until a refused change is tried again. Its cause, such as a binding, may have been removed by then.
const REFUSED_RETRY_AFTER: Duration = Duration::from_secs(30);

/// Keeps the objects of a virtual host in line with its policies until the term ends.
pub(super) async fn run(term: &LeaderTerm) {
    let mut applied = term.group.applied();
    let mut visit = Visit::default();

    while !term.has_ended() {
        applied.mark_unchanged();
        if visit.step(term).await {
            continue;
        }

        let changed = match visit.restart_at {
            Some(restart_at) => timeout_at(restart_at, applied.changed()).await.unwrap_or(Ok(())),
            None => applied.changed().await,
        };
        if changed.is_err() {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// A visit of all objects, in order of creation.
#[derive(Default)]
struct Visit {
    settings: HostSettings,
    last_topic: TopicId,
    last_queue: QueueId,
    /// When to begin again, because a change has failed.
    restart_at: Option<Instant>,
}

impl Visit {
    /// Visits the next objects. Returns whether there were any.
    async fn step(&mut self, term: &LeaderTerm) -> bool {
        let objects = term.group.read(|machine| {
            machine.vhost().filter(|vhost| !vhost.is_restoring()).map(|vhost| self.next_objects(vhost))
        });
        let Some(objects) = objects.filter(|objects| !objects.is_empty()) else { return false };

        let mut proposals = Vec::new();
        for (object, declaration) in objects {
            proposals.extend(
                self.settings
                    .assign_policies(object, &declaration)
                    .map(|op| term.gateway.propose_as_leader(term.group.id(), op.into())),
            );
            yield_now().await;
        }

        for refusal in join_all(proposals).await.into_iter().filter_map(Result::err) {
            let delay = match refusal.reason {
                Reason::TopicNotFound | Reason::QueueNotFound => continue,
                _ if refusal.is_retryable() => CHECK_INTERVAL,
                _ => {
                    tracing::warn!(group = %term.group.id(), %refusal, "cannot apply a policy");
                    REFUSED_RETRY_AFTER
                }
            };
            self.restart_at = self.restart_at.into_iter().chain([Instant::now() + delay]).min();
        }

        true
    }

    /// Returns copies, so that no pattern is matched while the state machine is locked.
    fn next_objects(&mut self, vhost: &VhostState) -> Vec<(Entity, Declaration)> {
        if let Some(settings) = self.settings.updated(vhost) {
            *self = Self { settings, ..Self::default() };
        } else if self.restart_at.is_some_and(|at| at <= Instant::now()) {
            *self = Self { settings: std::mem::take(&mut self.settings), ..Self::default() };
        }

        let mut objects = Vec::new();
        for (id, name) in vhost.topics_after(self.last_topic).take(STEP_OBJECTS_MAX) {
            self.last_topic = id;

            objects.extend(
                vhost
                    .topic_declaration(name.as_str())
                    .map(|found| (Entity::Topic(name.clone()), found.clone())),
            );
        }
        for (id, name) in vhost.queues_after(self.last_queue).take(STEP_OBJECTS_MAX) {
            self.last_queue = id;

            objects.extend(
                vhost
                    .queue_declaration(name.as_str())
                    .map(|found| (Entity::Queue(name.clone()), found.clone())),
            );
        }

        objects
    }
}
