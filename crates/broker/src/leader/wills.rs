//! Publishes the wills of MQTT clients when they are due.
//!
//! A will is part of the state, but the payload of a message must be in a log entry. So the leader proposes it. Its user must still
//! be allowed to publish it. During a shortage it waits.

use super::block_work::{LeaderTerm, Proposal, StepResult};
use quorate_machine::{DueWill, Machine, MqttWill, RetainedChange};
use quorate_types::Rope;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The most wills of one step. One log entry can hold them.
const STEP_WILLS_MAX: usize = 1_000;

/// A step ends when its wills have this many bytes.
const STEP_BYTES_MAX: usize = 4 << 20;

/// The shortest time between two looks for work, so that a busy group does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The end of a shortage is no log entry, so the task looks for it this often.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// While the system group has no leader, permitted wills are published after this time.
const USERS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Publishes the wills of a virtual host until the term ends.
pub(super) async fn run(term: &LeaderTerm) {
    let mut applied = term.group.applied();

    while !term.has_ended() {
        applied.mark_unchanged();
        if term.parts.pressure.check(term.group.id()).is_err() {
            sleep(SHORTAGE_CHECK_INTERVAL).await;
            continue;
        }

        let wills = term.group.read(due_wills);
        if !wills.is_empty() {
            term.run_step(decide(term, wills)).await;
            continue;
        }

        sleep(CHECK_INTERVAL).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

fn due_wills(machine: &Machine) -> Vec<DueWill> {
    let due = machine.vhost().into_iter().flat_map(|vhost| vhost.due_wills(machine.now()));
    let mut bytes = 0;

    let step = due.take(STEP_WILLS_MAX).take_while(|due| {
        let has_room = bytes < STEP_BYTES_MAX;
        bytes += due.will.message.len();
        has_room
    });
    step.collect()
}

async fn decide(term: &LeaderTerm, wills: Vec<DueWill>) -> StepResult {
    let mut proposals = Vec::new();

    // The deletion of a user ends its connections, so its wills can be due before this node knows of the deletion.
    let mut knows_all_users =
        matches!(timeout(USERS_WAIT_MAX, term.gateway.catch_up_with_users()).await, Ok(Ok(())));

    for mut due in wills {
        limit_retention(term, &mut due);
        let (op, fragment) = due.publication();

        let caller = term.gateway.device(due.user.as_ref(), &due.client_id);
        let vhost = if caller.user().is_some() { term.vhost()?.to_string() } else { String::new() };
        let check = || caller.authorize(&vhost, |rules| rules.operation(&op));
        if !knows_all_users && check().is_err() {
            term.gateway.catch_up_with_users().await?;
            knows_all_users = true;
        }

        if let Err(refusal) = check()
            && !(due.is_restored && caller.is_deleted())
        {
            let client = &due.client_id;
            tracing::info!(target: "audit", user = caller.user(), %client, %refusal, "a will is discarded");
            proposals.push(Proposal { op: due.removal().into(), fragment: Rope::new() });
        } else {
            proposals.push(Proposal { op: op.into(), fragment: fragment.into() });
        }
    }
    Ok(proposals)
}

/// A will is published without being retained if the budget of its user has no room for it.
fn limit_retention(term: &LeaderTerm, due: &mut DueWill) {
    let MqttWill { topic, message, options, .. } = &mut due.will;
    let Some(options) = options.mqtt.as_mut().filter(|options| options.retained == RetainedChange::Replace)
    else {
        return;
    };

    let demand =
        term.group.read(|machine| Some(machine.vhost()?.demand_of_retained(topic, message.len() as u64)));
    let user = due.user.as_ref().map(|user| user.name.as_str());
    if term.parts.pressure.admit_for_devices(term.group.id(), user, demand.unwrap_or_default()).is_err() {
        options.retained = RetainedChange::Remove;
    }
}
