//! Runs one task for each link of a virtual host, and follows the changes of the links.

use crate::context::Node;
use crate::task::Task;
use tokio_util::sync::CancellationToken;

use crate::federation::{self, FederatedObject, retirement};
use crate::plan::Plan;
use futures::future::join_all;

use quorate_broker::{LinkState, LinkTerm};
use quorate_machine::{Link, LinkChange, LinkId, LinkKey, LinkKind, Links};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// The shortest time between two looks for changes, so that a busy virtual host does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// With federation, a look visits every queue. The pause after it is this many times as long, so that it takes 1 % of the time.
const PAUSE_FACTOR: u32 = 100;
/// A change of a policy waits 2 s for its links to stop.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How soon the end of a retiring link is noticed.
const RETIREMENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long the status of a finished link stays in the list, so that a command can read its counters.
const FINISHED_SHOWN_FOR: Duration = Duration::from_secs(60);

/// Runs the links of a virtual host until the term ends.
pub(crate) async fn run(node: Arc<Node>, term: LinkTerm) {
    let mut applied = term.applied();
    let mut known = Arc::<Links>::default();
    let mut known_objects = Vec::new();
    let mut tasks = BTreeMap::new();
    let mut deletions = BTreeMap::<LinkId, CancellationToken>::new();

    loop {
        applied.mark_unchanged();
        let started_at = Instant::now();
        let current = term.read(|vhost| (Arc::clone(vhost.links()), FederatedObject::find_all(vhost)));
        let next_look_at = started_at + PAUSE_MAX.min(PAUSE_FACTOR * started_at.elapsed());

        if let Some((links, objects)) = current
            && (!Arc::ptr_eq(&links, &known) || objects != known_objects || tasks.values().any(has_retired))
        {
            let known_deleted: BTreeSet<_> = known.deleted().map(|row| row.id).collect();
            let (mut records, mut deleted): (Vec<_>, Vec<_>) =
                links.deleted().partition(|row| retirement::names_in(row).is_some());
            deleted.retain(|row| !known_deleted.contains(&row.id));

            let mut wanted = plans(&Vec::from_iter(links.iter()), &objects, &tasks, &term);
            let retiring = retiring_plans(&wanted, &links, &tasks, &term);
            records.retain(|row| retiring.iter().all(|plan| plan.id != row.id));
            wanted.extend(retiring);

            // A federated exchange that returns has the same queue as before.
            wanted.iter().filter_map(|plan| deletions.get(&plan.id)).for_each(CancellationToken::cancel);
            deletions.retain(|_, is_over| !is_over.is_cancelled());

            // These tasks start first, so that a new link with the same name replaces their status.
            let missed = missed_plans(&deleted, &links, &objects, &wanted, &tasks, &term);
            let mut removed: Vec<_> = missed.iter().map(|plan| Task::stopped(plan, &node, &term)).collect();
            removed.extend(follow(wanted, &mut tasks, &node, &term));

            term.spawn(delete(
                removed
                    .into_iter()
                    .map(|task| (deletions.entry(task.plan.id).or_default().clone(), task))
                    .collect(),
                deleted.iter().chain(&records).map(|row| row.id).collect(),
                term.clone(),
            ));
            known = links;
            known_objects = objects;
        }

        if tasks.values().any(|task| task.plan.exchange().is_some_and(|link| link.is_retiring)) {
            timeout(RETIREMENT_CHECK_INTERVAL, applied.changed()).await.ok();
        } else if applied.changed().await.is_err() {
            return;
        }
        pause(&term, &known, next_look_at).await;
    }
}

/// Ends early if a row changes, because the answer to that change waits for its link.
async fn pause(term: &LinkTerm, known: &Arc<Links>, until: Instant) {
    loop {
        sleep(CHECK_INTERVAL).await;

        if Instant::now() >= until || term.read(|vhost| !Arc::ptr_eq(vhost.links(), known)) == Some(true) {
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

/// The links of exchanges that are no longer federated. Only the deletion of its upstream or its exchange discards the messages of a link.
fn retiring_plans(
    wanted: &[Arc<Plan>],
    links: &Links,
    tasks: &BTreeMap<LinkKey, Task>,
    term: &LinkTerm,
) -> Vec<Arc<Plan>> {
    let keys = BTreeSet::from_iter(wanted.iter().map(|plan| &plan.key));
    let unwanted = tasks.values().filter(|task| !keys.contains(&task.plan.key));
    let records =
        links.deleted().cloned().chain(unwanted.filter_map(|task| retirement::record_of(&task.plan, term)));

    let unfinished =
        records.filter(|row| !keys.contains(&row.key) && !tasks.get(&row.key).is_some_and(has_retired));
    let plans =
        unfinished.filter_map(|row| Some((row.id, Arc::new(federation::retiring_plan(&row, links, term)?))));
    BTreeMap::from_iter(plans).into_values().collect()
}

fn has_retired(task: &Task) -> bool {
    task.plan.row.is_none() && task.context.monitor.state() == LinkState::Finished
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

/// Parses only a row that has changed, because a virtual host can have a thousand.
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
async fn delete(tasks: Vec<(CancellationToken, Task)>, rows: Vec<LinkId>, term: LinkTerm) {
    let stopping = tasks.into_iter().map(|(is_over, task)| async move {
        let monitor = task.context.monitor.clone();
        let has_row = task.plan.row.is_some();
        task.delete(is_over).await;
        (has_row && monitor.state() == LinkState::Finished).then_some(monitor)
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
