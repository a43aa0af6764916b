//! Runs one task for each link of a shard, and follows the changes of the links.

use crate::context::{Ending, LinkContext, Node};
use crate::definition::Definition;
use crate::federation::{self, FederatedObject};
use crate::plan::Plan;
use futures::future::join_all;
use quorate_broker::Requirement;
use quorate_broker::{LinkState, LinkTerm};
use quorate_machine::{Link, LinkChange, LinkId, LinkKey, LinkKind, Links};
use quorate_types::Permission;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// The shortest time between two looks for changes, so that a busy shard does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// With federation, a look visits every queue. The pause after it is this many times as long, so that it costs the shard 1 %.
const PAUSE_FACTOR: u32 = 100;
/// A change of a policy waits 2 s for its links to stop.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time in which a link can finish its messages in flight. It loses none if it is dropped earlier.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A link that needs an administrator stops within this time after that user was demoted.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which a deleted link can delete its queues.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the status of a finished link stays in the list, so that a command can read its counters.
const FINISHED_SHOWN_FOR: Duration = Duration::from_secs(60);

/// The task of a link.
struct Task {
    plan: Arc<Plan>,
    context: LinkContext,
    handle: JoinHandle<()>,
}

/// Runs the links of a shard until the term ends.
pub(crate) async fn run(node: Arc<Node>, term: LinkTerm) {
    let mut applied = term.applied();
    let mut known = Arc::<Links>::default();
    let mut known_objects = Vec::new();
    let mut tasks = BTreeMap::new();

    loop {
        applied.mark_unchanged();
        let started_at = Instant::now();
        let current = term.read(|shard| (Arc::clone(shard.links()), FederatedObject::find_all(shard)));
        let next_look_at = started_at + PAUSE_MAX.min(PAUSE_FACTOR * started_at.elapsed());

        if let Some((links, objects)) = current
            && (!Arc::ptr_eq(&links, &known) || objects != known_objects)
        {
            if !known.iter().any(|row| is_upstream(row)) && links.iter().any(|row| is_upstream(row)) {
                term.spawn(federation::create_standard_exchanges(Arc::clone(&node), term.clone()));
            }

            let known_deleted: BTreeSet<_> = known.deleted().map(|row| row.id).collect();
            let deleted: Vec<_> = links.deleted().filter(|row| !known_deleted.contains(&row.id)).collect();
            let wanted = plans(&Vec::from_iter(links.iter()), &objects, &tasks, &term);

            // These tasks start first, so that a new link with the same name replaces their status.
            let missed = missed_plans(&deleted, &links, &objects, &wanted, &tasks, &term);
            let mut removed: Vec<_> = missed.iter().map(|plan| Task::stopped(plan, &node, &term)).collect();
            removed.extend(follow(wanted, &mut tasks, &node, &term));

            term.spawn(delete(removed, deleted.iter().map(|row| row.id).collect(), term.clone()));
            known = links;
            known_objects = objects;
        }

        if applied.changed().await.is_err() {
            return;
        }
        pause(&term, &known, next_look_at).await;
    }
}

/// Ends early if a row changes, because the answer to that change waits for its link.
async fn pause(term: &LinkTerm, known: &Arc<Links>, until: Instant) {
    loop {
        sleep(CHECK_INTERVAL).await;

        if Instant::now() >= until || term.read(|shard| !Arc::ptr_eq(shard.links(), known)) == Some(true) {
            return;
        }
    }
}

fn plans(
    rows: &[&Arc<Link>],
    objects: &[FederatedObject],
    tasks: &BTreeMap<LinkKey, Task>,
    term: &LinkTerm,
) -> Vec<Arc<Plan>> {
    let upstreams: Vec<&Link> =
        rows.iter().copied().map(Arc::as_ref).filter(|row| is_upstream(row)).collect();

    let virtual_host = term.vhost().as_str();
    let derived = federation::plans(objects, &upstreams, virtual_host, |key| tasks.contains_key(key));

    let stored = rows.iter().copied().filter(|row| !is_upstream(row)).map(|row| plan_of_row(row, tasks));
    stored.chain(derived.into_iter().map(Arc::new)).collect()
}

/// The plans of the `deleted` rows that have no task, for example because an earlier leader has run them.
fn missed_plans(
    deleted: &[&Arc<Link>],
    links: &Links,
    objects: &[FederatedObject],
    wanted: &[Arc<Plan>],
    tasks: &BTreeMap<LinkKey, Task>,
    term: &LinkTerm,
) -> Vec<Arc<Plan>> {
    if deleted.is_empty() {
        return Vec::new();
    }

    // A derived link can depend on two rows: an upstream, and a set.
    let keys: BTreeSet<_> = deleted.iter().map(|row| &row.key).collect();
    let upstreams = links.iter().filter(|row| is_upstream(row) && !keys.contains(&row.key));
    let rows: Vec<_> = deleted.iter().copied().chain(upstreams).collect();

    let known: BTreeSet<_> =
        tasks.values().map(|task| &task.plan).chain(wanted).map(|plan| plan.id).collect();
    plans(&rows, objects, tasks, term).into_iter().filter(|plan| !known.contains(&plan.id)).collect()
}

/// Parses only a row that has changed, because a shard can have a thousand.
fn plan_of_row(row: &Arc<Link>, tasks: &BTreeMap<LinkKey, Task>) -> Arc<Plan> {
    match tasks.get(&row.key) {
        Some(Task { plan, .. }) if plan.row.as_ref() == Some(row) => Arc::clone(plan),
        _ => Arc::new(Plan::of_row(row)),
    }
}

/// Whether the row is an upstream or a set of them, which has no task of its own.
fn is_upstream(row: &Link) -> bool {
    matches!(row.key.kind, LinkKind::FederationUpstream | LinkKind::FederationUpstreamSet)
}

/// Starts and replaces tasks, so that they match the plans. Returns the tasks that have no plan.
fn follow(
    plans: Vec<Arc<Plan>>,
    tasks: &mut BTreeMap<LinkKey, Task>,
    node: &Node,
    term: &LinkTerm,
) -> Vec<Task> {
    let mut old = std::mem::take(tasks);
    let mut removed = Vec::new();

    for plan in plans {
        let task = match old.remove(&plan.key) {
            Some(task) if Arc::ptr_eq(&task.plan, &plan) || task.plan == plan => task,
            Some(task) if task.plan.id == plan.id => Task::start(plan, Some(task), node, term),
            deleted => {
                removed.extend(deleted);
                Task::start(plan, None, node, term)
            }
        };
        tasks.insert(task.plan.key.clone(), task);
    }

    removed.extend(old.into_values());
    removed
}

/// Stops the tasks and deletes their queues. It removes the rows last, so that the next leader can complete the work.
async fn delete(tasks: Vec<Task>, rows: Vec<LinkId>, term: LinkTerm) {
    let stopping = tasks.into_iter().map(|task| async move {
        let monitor = task.context.monitor.clone();
        task.stop(None).await;
        (monitor.state() == LinkState::Finished).then_some(monitor)
    });
    let finished = join_all(stopping).await;

    for id in rows {
        while term.change(LinkChange::Forget(id)).await.is_err_and(|refusal| refusal.is_retryable()) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    if finished.iter().any(Option::is_some) {
        sleep(FINISHED_SHOWN_FOR).await;
    }
}

impl Task {
    /// The new task waits for its predecessor, so that a link never runs twice on one node.
    fn start(plan: Arc<Plan>, predecessor: Option<Self>, node: &Node, term: &LinkTerm) -> Self {
        let context = LinkContext::new(node, term, &plan, predecessor.as_ref().map(|task| &task.context));

        let own_plan = Arc::clone(&plan);
        let own_context = context.clone();
        let handle = term.spawn(async move {
            if let Some(predecessor) = predecessor {
                predecessor.stop(Some(&own_plan)).await;
            }
            run_plan(&own_plan, &own_context).await;
        });

        Self { plan, context, handle }
    }

    /// A task that runs nothing, through which the queues of a deleted link are deleted.
    fn stopped(plan: &Arc<Plan>, node: &Node, term: &LinkTerm) -> Self {
        let context = LinkContext::new(node, term, plan, None);

        Self { plan: Arc::clone(plan), context, handle: term.spawn(async {}) }
    }

    /// Stops the link, and removes the queues and bindings that its successor does not use.
    async fn stop(self, successor: Option<&Plan>) {
        let Self { plan, context, handle } = self;
        context.stop.cancel();
        handle.await.ok();

        // A later version may understand the successor, and then needs the queues.
        let successor = successor.map(|plan| plan.definition.as_ref()).transpose();
        let (Ok(definition), Ok(successor)) = (&plan.definition, successor) else { return };

        if timeout(CLEAN_UP_TIMEOUT, definition.clean_up(successor, &context)).await.is_err() {
            tracing::warn!(vhost = %context.term.vhost(), link = %plan.key, "cannot delete the queues of a link in time");
        }
    }
}

async fn run_plan(plan: &Plan, context: &LinkContext) {
    let definition = match &plan.definition {
        _ if plan.is_paused => return context.monitor.set_state(LinkState::Paused),
        Err(reason) => return context.monitor.set_blocked(reason.clone()),
        Ok(definition) => definition,
    };
    context.monitor.set_state(LinkState::Starting);
    context.monitor.update(|status| status.runs_for.clone_from(&plan.version));

    let too_late = async {
        context.stop.cancelled().await;
        sleep(STOP_TIMEOUT).await;
    };
    let ending = tokio::select! {
        biased;
        ending = Box::pin(run_while_permitted(plan, definition, context)) => ending,
        () = too_late => Ending::Stopped,
    };
    context.monitor.update(|status| status.runs_for = None);

    if let Some(row) = plan.row.as_ref().filter(|_| ending == Ending::Finished) {
        context.monitor.set_state(LinkState::Finished);

        while context.term.change(LinkChange::Finish(Arc::clone(row))).await.is_err()
            && !context.stop.is_cancelled()
        {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// A link that lacks a permission is blocked, and continues when the permission returns.
async fn run_while_permitted(plan: &Plan, definition: &Definition, context: &LinkContext) -> Ending {
    let administrators = plan.administrators();
    let denial = || {
        administrators.iter().find_map(|(user, reason)| {
            let required = Requirement::OnAllNames(Permission::Administer, context.term.vhost().as_str());
            let refusal = context.term.client_of(Some(user)).caller.check(required).err()?;
            Some(format!("the link {reason}, so {user} needs {required} ({})", refusal.reason))
        })
    };

    while !context.stop.is_cancelled() {
        if let Some(reason) = denial() {
            context.monitor.set_blocked(reason);
            context.stop.run_until_cancelled(sleep(PERMISSION_CHECK_INTERVAL)).await;
            continue;
        }

        let revoked = async {
            while denial().is_none() {
                sleep(PERMISSION_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = revoked, if !administrators.is_empty() => {}
            ending = Box::pin(definition.run(context)) => return ending,
        }
    }
    Ending::Stopped
}
