//! Removes the messages that enter an MQTT session although its user may not read their names.
//!
//! The state machine knows no permissions, and a connection only withholds such messages. So the leader checks each new message
//! once. A message that arrived before the last change of the permissions stays, because that change may be a mistake.

use super::block_work::{LeaderTerm, Proposal, StepResult};
use crate::auth::{AccessControl, Caller};
use crate::data::delivery::MessageReader;
use quorate_machine::{MqttOp, NewArrivals, Unscreened, VhostState};
use quorate_types::mqtt::TopicPath;
use quorate_types::{Millis, QueueId, Refusal, Rope};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep};

/// The pause between two rounds. Most messages are settled within it, and are then never read.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// The pause is at least this many times as long as the search for new messages, during which no entry is applied.
const PAUSE_FACTOR: u32 = 20;

/// The pause while authentication is off.
const UNAUTHENTICATED_INTERVAL: Duration = Duration::from_secs(60);

/// The most messages that one step reads.
const STEP_MESSAGES_MAX: usize = 10_000;

/// The most bytes of one read.
const READ_BYTES_MAX: usize = 1 << 20;

struct Screening<'a> {
    term: &'a LeaderTerm,
    access: &'a AccessControl,
    /// Older messages are left alone. They can come from a backup, whose users may not be restored yet.
    started_at: Millis,
    /// The position up to which each session is checked.
    checked: BTreeMap<QueueId, u64>,
}

/// An unsettled message of a session.
struct Arrival {
    position: u64,
    name: TopicPath,
    /// `None` for the copy of a retained message, which can be much older than its arrival.
    stored_at: Option<Millis>,
}

/// Runs until it is dropped at the end of the term.
pub(super) async fn run(term: &LeaderTerm) {
    let Some(access) = &term.gateway.links().access else { return end_all_screening(term).await };
    let mut screening = Screening { term, access, started_at: term.now(), checked: BTreeMap::new() };
    let earlier = screening.unchecked(None);
    screening.checked.extend(earlier.iter().map(|session| (session.queue, session.positions.end)));

    let mut applied = term.group.applied();
    let mut last_round = None;
    let mut pause = ROUND_INTERVAL;
    loop {
        sleep(pause).await;
        let has_new_users = last_round.is_none_or(|at| access.last_change(None) >= at);
        if !has_new_users && !applied.has_changed().unwrap_or(false) {
            continue;
        }

        applied.mark_unchanged();
        let started = Instant::now();
        let mut sessions = screening.unchecked(last_round.replace(started));
        pause = ROUND_INTERVAL.max(started.elapsed() * PAUSE_FACTOR);

        while !sessions.is_empty() {
            let mut progress = Vec::new();
            if term.run_step(screening.step(&mut sessions, &mut progress)).await.is_none() {
                last_round = None;
                break;
            }
            screening.checked.extend(progress);
        }
    }
}

/// Sessions can be left from a time at which authentication was on. Their limits must apply again.
async fn end_all_screening(term: &LeaderTerm) {
    loop {
        let sessions =
            term.group.read(|machine| Some(machine.vhost()?.mqtt_arrivals(|_| u64::MAX, |_| false)));
        for part in sessions.unwrap_or_default().chunks(STEP_MESSAGES_MAX) {
            term.run_step(async {
                Ok(part.iter().map(|session| report(session.queue, Vec::new(), None)).collect())
            })
            .await;
        }
        sleep(UNAUTHENTICATED_INTERVAL).await;
    }
}

fn report(queue: QueueId, unauthorized: Vec<u64>, screened: Option<Unscreened>) -> Proposal {
    Proposal { op: MqttOp::Screen { queue, unauthorized, screened }.into(), fragment: Rope::new() }
}

impl Screening<'_> {
    fn unchecked(&mut self, last_round: Option<Instant>) -> VecDeque<NewArrivals> {
        let list = |vhost: &VhostState| {
            self.checked.retain(|id, _| vhost.queue_config(*id).is_some());
            vhost.mqtt_arrivals(
                |id| self.checked.get(&id).copied().unwrap_or(0),
                |user| Some(self.access.last_change(Some(&user.name))) >= last_round,
            )
        };
        self.term
            .group
            .read(|machine| machine.vhost().filter(|vhost| !vhost.is_restoring()).map(list))
            .unwrap_or_default()
            .into()
    }

    /// Checks the first sessions, and adds the positions that it has reached to `progress`.
    async fn step(
        &self,
        sessions: &mut VecDeque<NewArrivals>,
        progress: &mut Vec<(QueueId, u64)>,
    ) -> StepResult {
        let vhost = self.term.vhost()?;
        let mut reader = MessageReader::new(self.term.messages.clone()).in_stored_form();
        let mut messages_left = STEP_MESSAGES_MAX;
        let mut suspects = Vec::new();

        while messages_left > 0
            && let Some(mut session) = sessions.pop_front()
        {
            let caller = self.access.device(&session.user, &session.client_id);
            let is_restricted = caller.authorize(vhost.as_str(), |rules| rules.receive(None)).is_err();
            if !is_restricted {
                session.positions.start = session.positions.end;
            }

            let mut denied = Vec::new();
            for arrival in self.read(&mut reader, &mut session, &mut messages_left).await? {
                denied.extend(
                    self.is_forbidden(&caller, vhost.as_str(), session.queue, &arrival).then_some(arrival),
                );
                consume_budget().await;
            }

            progress.push((session.queue, session.positions.start));
            if !denied.is_empty() || session.may_be_full || is_restricted != session.unscreened.is_some() {
                let screened =
                    session.unscreened.filter(|_| session.positions.is_empty()).unwrap_or_default();
                suspects.push((session.clone(), denied, is_restricted.then_some(screened)));
                messages_left = messages_left.saturating_sub(1);
            }
            sessions.extend((!session.positions.is_empty()).then_some(session));
            consume_budget().await;
        }

        if suspects.iter().any(|(_, denied, _)| !denied.is_empty()) {
            self.term.gateway.catch_up_with_users().await?;
        }
        Ok(suspects
            .iter()
            .map(|(session, denied, screened)| {
                report(session.queue, self.removable(vhost.as_str(), session, denied), *screened)
            })
            .collect())
    }

    fn is_forbidden(&self, caller: &Caller, vhost: &str, session: QueueId, arrival: &Arrival) -> bool {
        let filters = self.term.group.read(|machine| machine.vhost()?.mqtt_filters_of(session));
        let matching =
            || filters.iter().flat_map(|filters| filters.matching(arrival.position, &arrival.name));

        caller.authorize(vhost, |rules| rules.receive_through(&arrival.name, matching())).is_err()
    }

    /// A change that this node has learnt of since the check counts as newer than all messages, so they stay.
    fn removable(&self, vhost: &str, session: &NewArrivals, denied: &[Arrival]) -> Vec<u64> {
        let unchanged_for = self.access.last_change(Some(&session.user.name)).elapsed();
        let now = self.term.now();
        let caller = self.access.device(&session.user, &session.client_id);

        if caller.is_deleted()
            && self.term.group.read(|machine| machine.vhost().is_some_and(|vhost| vhost.awaits_users(now)))
        {
            return Vec::new();
        }

        let certain = denied.iter().filter(|arrival| match arrival.stored_at {
            Some(at) => at > self.started_at && at.after(unchanged_for) > now,
            None => self.is_forbidden(&caller, vhost, session.queue, arrival),
        });
        certain.map(|arrival| arrival.position).collect()
    }

    /// Reads the next messages of a session, and removes their positions from it.
    async fn read(
        &self,
        reader: &mut MessageReader,
        session: &mut NewArrivals,
        messages_left: &mut usize,
    ) -> Result<Vec<Arrival>, Refusal> {
        let mut arrivals = Vec::new();

        while *messages_left > 0 && !session.positions.is_empty() {
            let next = self.term.group.read(|machine| {
                let run = machine.vhost()?.first_unsettled(session.queue, &session.positions)?;
                Some((machine.vhost()?.is_retained_topic(run.topic), run))
            });
            let Some((is_retained, wanted)) = next else {
                session.positions.start = session.positions.end;
                break;
            };

            let read = reader
                .read(wanted.topic, wanted.offset, wanted.count.min(*messages_left as u64), READ_BYTES_MAX)
                .await?;
            for run in &read.runs {
                let replaced = run.deaths().first().and_then(|death| death.next_address.routing_key.as_ref());
                let stored_at = (!is_retained).then_some(Millis::new(run.run.timestamp_ms));

                for (position, message) in
                    (wanted.number + (run.first - wanted.offset)..).zip(&run.run.messages)
                {
                    let routing_key =
                        replaced.map_or(quorate_wire::message_view(message)?.routing_key, |key| key.as_str());
                    arrivals.extend(TopicPath::of_routing_key(routing_key).map(|name| Arrival {
                        position,
                        name,
                        stored_at,
                    }));
                }
                *messages_left = messages_left.saturating_sub(run.run.messages.len());
            }
            session.positions.start = wanted.number + (read.end - wanted.offset);
        }
        Ok(arrivals)
    }
}
