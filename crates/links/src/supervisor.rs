//! Runs one task for each link of a shard, and follows the changes of the links.

use crate::context::{Ending, LinkContext, Node};
use crate::federation::{self, FederatedObject};
use crate::plan::Plan;
use quorate_amqp::topology::virtual_host_of;
use quorate_broker::{LinkState, LinkTerm};
use quorate_machine::{Link, LinkChange, LinkKey, LinkKind, Links};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// The shortest time between two looks for changes, so that a busy shard does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// With federation, a look visits every queue. The pause after it is this many times as long, so that it costs the shard 1 %.
const PAUSE_FACTOR: u32 = 100;
/// The time in which a link can finish its messages in flight. It loses none if it is dropped earlier.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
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
        let pause = CHECK_INTERVAL + PAUSE_FACTOR * started_at.elapsed();

        if let Some((links, objects)) = current
            && (!Arc::ptr_eq(&links, &known) || objects != known_objects)
        {
            if !known.iter().any(|row| is_upstream(row)) && links.iter().any(|row| is_upstream(row)) {
                term.spawn(federation::create_standard_exchanges(Arc::clone(&node), term.clone()));
            }

            let plans = plans(&links, &objects, &tasks, &term);
            tasks = follow(plans, tasks, &node, &term);
            known = links;
            known_objects = objects;
        }

        if applied.changed().await.is_err() {
            return;
        }
        sleep(pause).await;
    }
}

fn plans(
    links: &Links,
    objects: &[FederatedObject],
    tasks: &BTreeMap<LinkKey, Task>,
    term: &LinkTerm,
) -> Vec<Arc<Plan>> {
    let upstreams: Vec<&Link> = links.iter().map(Arc::as_ref).filter(|row| is_upstream(row)).collect();

    let virtual_host = virtual_host_of(term.namespace().as_str());
    let derived = federation::plans(objects, &upstreams, virtual_host, |key| tasks.contains_key(key));

    let stored = links.iter().filter(|row| !is_upstream(row)).map(|row| plan_of_row(row, tasks));
    stored.chain(derived.into_iter().map(Arc::new)).collect()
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

/// Starts, replaces and removes tasks, so that they match the plans.
fn follow(
    plans: Vec<Arc<Plan>>,
    mut old: BTreeMap<LinkKey, Task>,
    node: &Node,
    term: &LinkTerm,
) -> BTreeMap<LinkKey, Task> {
    let mut tasks = BTreeMap::new();

    for plan in plans {
        let task = match old.remove(&plan.key) {
            Some(task) if Arc::ptr_eq(&task.plan, &plan) || task.plan == plan => task,
            Some(task) if task.plan.id == plan.id => Task::start(plan, Some(task), node, term),
            Some(deleted) => {
                term.spawn(deleted.delete());
                Task::start(plan, None, node, term)
            }
            None => Task::start(plan, None, node, term),
        };
        tasks.insert(task.plan.key.clone(), task);
    }

    for deleted in old.into_values() {
        term.spawn(deleted.delete());
    }
    tasks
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

    async fn delete(self) {
        let monitor = self.context.monitor.clone();
        self.stop(None).await;

        if monitor.state() == LinkState::Finished {
            sleep(FINISHED_SHOWN_FOR).await;
        }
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
            tracing::warn!(namespace = %context.term.namespace(), link = %plan.key, "cannot delete the queues of a link in time");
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

    let too_late = async {
        context.stop.cancelled().await;
        sleep(STOP_TIMEOUT).await;
    };
    let ending = tokio::select! {
        biased;
        ending = Box::pin(definition.run(context)) => ending,
        () = too_late => Ending::Stopped,
    };

    if let Some(row) = plan.row.as_ref().filter(|_| ending == Ending::Finished) {
        context.monitor.set_state(LinkState::Finished);

        while context.term.change(LinkChange::Finish(Arc::clone(row))).await.is_err()
            && !context.stop.is_cancelled()
        {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
