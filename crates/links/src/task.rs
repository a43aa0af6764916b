//! The task of one link: prepares its queue, moves its messages unless it is paused, and cleans up after former definitions.

use crate::context::{Ending, LinkContext, Node};
use crate::definition::Definition;
use crate::federation::retirement;
use crate::plan::Plan;
use crate::shovel::{alongside, collecting};
use quorate_broker::{LinkState, LinkTerm, Requirement};
use quorate_machine::LinkChange;
use quorate_types::{Backoff, Permission};
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The time in which a link can finish its messages in flight. It loses none if it is dropped earlier.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A link that needs an administrator stops within this time after that user was demoted.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which a deleted link can delete its queues.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failure doubles between these times.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// The task of a link.
pub(crate) struct Task {
    pub(crate) plan: Arc<Plan>,
    pub(crate) context: LinkContext,
    handle: JoinHandle<()>,
    /// The former plans of the link whose bindings remain. Each task passes the list to the next.
    replaced: Arc<Mutex<Vec<Arc<Plan>>>>,
}

impl Task {
    /// The new task waits for its predecessor, so that a link never runs twice on one node.
    pub(crate) fn start(plan: Arc<Plan>, predecessor: Option<Self>, node: &Node, term: &LinkTerm) -> Self {
        let context = LinkContext::new(node, term, &plan, predecessor.as_ref().map(|task| &task.context));
        let replaced = predecessor.as_ref().map(|task| Arc::clone(&task.replaced)).unwrap_or_default();
        let own = (Arc::clone(&plan), context.clone(), Arc::clone(&replaced));

        let handle = term.spawn(async move {
            let (plan, context, replaced) = own;
            if let Some(predecessor) = predecessor {
                predecessor.stop().await;
            }
            run_plan(&plan, &mut *replaced.lock().await, &context).await;
        });
        Self { plan, context, handle, replaced }
    }

    /// A task that runs nothing, through which the queues of a deleted link are deleted.
    pub(crate) fn stopped(plan: &Arc<Plan>, node: &Node, term: &LinkTerm) -> Self {
        let context = LinkContext::new(node, term, plan, None);

        Self { plan: Arc::clone(plan), context, handle: term.spawn(async {}), replaced: Arc::default() }
    }

    /// Stops the link, and deletes its queues unless `is_over` is cancelled. Cancels it at the end.
    pub(crate) async fn delete(self, is_over: CancellationToken) {
        let context = self.context.clone();
        let plan = Arc::clone(&self.plan);

        self.stop().await;
        is_over.run_until_cancelled(clean_up(&plan, None, &context)).await;
        is_over.cancel();
    }

    async fn stop(self) {
        self.context.stop.cancel();
        self.handle.await.ok();

        let mut replaced = self.replaced.lock().await;
        replaced.retain(|former| former.definition != self.plan.definition);
        replaced.push(self.plan);
    }
}

/// Removes the queues and bindings that the successor of a plan does not use.
async fn clean_up(plan: &Plan, successor: Option<&Definition>, context: &LinkContext) {
    let Ok(definition) = &plan.definition else { return };

    if timeout(CLEAN_UP_TIMEOUT, Box::pin(definition.clean_up(successor, context))).await.is_err() {
        tracing::warn!(vhost = %context.term.vhost(), link = %plan.key, "cannot delete the queues of a link in time");
    }
}

async fn run_plan(plan: &Plan, replaced: &mut Vec<Arc<Plan>>, context: &LinkContext) {
    context.monitor.set_state(if plan.is_paused { LinkState::Paused } else { LinkState::Starting });
    if plan.definition.is_err() {
        context.record_preparation();
    }
    let definition = match &plan.definition {
        Err(_) if plan.is_paused => return,
        Err(reason) => return context.monitor.set_blocked(reason.clone()),
        Ok(definition) => definition,
    };
    let is_retiring = plan.exchange().is_some_and(|link| link.is_retiring);
    context
        .monitor
        .update(|status| status.runs_for = plan.version.clone().filter(|_| !plan.is_paused || is_retiring));

    if let Some(record) = retirement::record_of(plan, &context.term).filter(|_| is_retiring) {
        context.term.change(LinkChange::Put(record)).await.ok();
    }

    let too_late = async {
        context.stop.cancelled().await;
        sleep(STOP_TIMEOUT).await;
    };
    let ending = tokio::select! {
        biased;
        ending = Box::pin(run_while_permitted(plan, definition, replaced, context)) => ending,
        () = too_late => Ending::Stopped,
    };
    context.monitor.update(|status| {
        status.runs_for = None;
        status.collected = 0;
    });
    if ending == Ending::Stopped {
        return;
    }

    context.monitor.set_state(LinkState::Finished);

    if let Some(row) = &plan.row {
        while context.term.change(LinkChange::Finish(Arc::clone(row))).await.is_err()
            && !context.stop.is_cancelled()
        {
            sleep(RETRY_DELAY_MIN).await;
        }
    }
}

/// A link that lacks a permission is blocked, and continues when the permission returns.
async fn run_while_permitted(
    plan: &Plan,
    definition: &Definition,
    replaced: &mut Vec<Arc<Plan>>,
    context: &LinkContext,
) -> Ending {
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
            if !plan.is_paused {
                context.monitor.set_blocked(reason);
            }
            context.record_preparation();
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
            ending = alongside(Box::pin(run_or_pause(plan, definition, context)), Box::pin(collect(plan, definition, replaced, context))) => return ending,
        }
    }
    Ending::Stopped
}

async fn run_or_pause(plan: &Plan, definition: &Definition, context: &LinkContext) -> Ending {
    match definition {
        _ if !plan.is_paused => definition.run(context).await,
        Definition::FederatedExchange(link) if plan.collects(context.term.vhost()) => {
            link.run(true, context).await
        }
        _ => {
            context.stop.cancelled().await;
            Ending::Stopped
        }
    }
}

/// Binds the link's own queue, and only then removes its former bindings.
async fn collect(
    plan: &Plan,
    definition: &Definition,
    replaced: &mut Vec<Arc<Plan>>,
    context: &LinkContext,
) -> Infallible {
    let source = definition.collecting_source().filter(|_| plan.collects(context.term.vhost()));

    let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);

    // A federated exchange copies its bindings itself.
    while let Some(source) = source.filter(|_| plan.exchange().is_none())
        && collecting::prepare(source, context).await.is_err()
    {
        context.record_preparation();
        sleep(backoff.next_delay()).await;
    }
    if source.is_some() || !plan.is_paused {
        for former in &*replaced {
            clean_up(former, Some(definition), context).await;
        }
        replaced.clear();
    }
    if source.is_none() || plan.exchange().is_none() {
        context.record_preparation();
    }

    match source.filter(|_| plan.is_paused || plan.exchange().is_none()) {
        Some(source) => collecting::watch(source, plan.is_paused, context).await,
        None => pending().await,
    }
}
