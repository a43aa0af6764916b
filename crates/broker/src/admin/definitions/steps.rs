//! The steps of an import, and its report.

use super::identity::Object;
use crate::data::gateway::Gateway;
use futures::future::join_all;
use quorate_machine::{AccessChange, Answer, Op, SystemOp};
use quorate_types::{GroupId, Refusal};
use quorate_wire::v1;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The most operations that are in flight. They share few log entries, and leave room for the operations of other clients.
const IN_FLIGHT_MAX: usize = 500;

/// Long enough for several elections.
const RETRY_FOR: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// One line of the report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line {
    action: Action,
    object: Object,
    detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Create,
    Change,
    Skip,
}

impl Object {
    pub(super) fn created(self) -> Line {
        Line { action: Action::Create, object: self, detail: String::new() }
    }

    pub(super) fn changed(self, detail: impl Display) -> Line {
        Line { action: Action::Change, object: self, detail: detail.to_string() }
    }
}

impl Line {
    pub(super) fn with_detail(self, detail: String) -> Self {
        Self { detail, ..self }
    }
}

/// One operation, and the lines that report its success.
pub(super) struct Step {
    pub(super) op: Op,
    pub(super) lines: Vec<Line>,
}

impl Step {
    pub(super) fn new(op: impl Into<Op>, lines: impl IntoIterator<Item = Line>) -> Self {
        Self { op: op.into(), lines: lines.into_iter().collect() }
    }

    pub(super) fn access_change(&self) -> Option<AccessChange> {
        match &self.op {
            Op::System(SystemOp::Access(change)) => Some(change.clone()),
            _ => None,
        }
    }
}

/// The lines of a report, with the skipped objects last.
#[derive(Default)]
pub(super) struct Report {
    lines: BTreeSet<Line>,
    /// The skipped objects without which messages could go nowhere.
    missing: BTreeSet<Object>,
}

impl Report {
    pub(super) fn add(&mut self, lines: impl IntoIterator<Item = Line>) {
        self.lines.extend(lines);
    }

    pub(super) fn add_steps(&mut self, steps: Vec<Step>) {
        self.add(steps.into_iter().flat_map(|step| step.lines));
    }

    pub(super) fn skip(&mut self, object: Object, reason: impl Display) {
        if object.is_topology() {
            self.missing.insert(object.clone());
        }
        self.skip_harmless(object, reason);
    }

    /// Reports an object whose absence does not make the import fail.
    pub(super) fn skip_harmless(&mut self, object: Object, reason: impl Display) {
        self.lines.insert(Line { action: Action::Skip, object, detail: reason.to_string() });
    }

    /// Reports the object as skipped if `result` is an error.
    pub(super) fn unless_skipped<T>(&mut self, object: &Object, result: Result<T, Refusal>) -> Option<T> {
        result.map_err(|refusal| self.skip(object.clone(), refusal.message)).ok()
    }

    pub(super) fn into_response(self, removed_messages: u64) -> v1::ImportDefinitionsResponse {
        v1::ImportDefinitionsResponse {
            objects: self.lines.into_iter().map(line_to_proto).collect(),
            removed_messages,
            missing_objects: self.missing.len() as u64,
        }
    }
}

fn line_to_proto(Line { action, object, detail }: Line) -> v1::ImportedObject {
    let action = match action {
        Action::Create => "create",
        Action::Change => "change",
        Action::Skip => "skip",
    };

    v1::ImportedObject {
        action: action.to_owned(),
        kind: object.kind,
        virtual_host: object.virtual_host,
        name: object.name,
        detail,
    }
}

/// Separates a refusal that ends the import, because the cluster is unavailable, from one that concerns a single object.
pub(super) fn final_outcome<T>(result: Result<T, Refusal>) -> Result<Result<T, Refusal>, Refusal> {
    match result {
        Err(refusal) if refusal.is_retryable() => Err(refusal),
        outcome => Ok(outcome),
    }
}

/// Repeats a step that has met an election or an overload, so that one attempt of the client reports the whole import.
pub(super) async fn with_retries<T, F: Future<Output = Result<T, Refusal>>>(
    step: impl Fn() -> F,
) -> Result<T, Refusal> {
    let deadline = Instant::now() + RETRY_FOR;

    loop {
        match step().await {
            Err(refusal) if refusal.is_retryable() && Instant::now() < deadline => sleep(RETRY_AFTER).await,
            result => return result,
        }
    }
}

/// Submits operations concurrently, and returns the group's replies in the same order.
///
/// # Errors
/// A retryable refusal. Some of the operations may have been applied.
pub(crate) async fn call_all(
    gateway: &Gateway,
    group: GroupId,
    ops: &[Op],
) -> Result<Vec<Result<Answer, Refusal>>, Refusal> {
    let mut replies = Vec::new();

    for ops in ops.chunks(IN_FLIGHT_MAX) {
        let calls: Vec<_> = ops
            .iter()
            .map(|op| Box::pin(with_retries(move || gateway.call(group, op.clone(), gateway.deadline()))))
            .collect();
        for reply in join_all(calls).await {
            replies.push(final_outcome(reply)?);
        }
    }

    Ok(replies)
}

/// Applies steps and reports them. A refused step is repeated as long as others succeed, because it may depend on one of them.
pub(super) async fn apply(
    gateway: &Gateway,
    group: GroupId,
    mut steps: Vec<Step>,
    report: &mut Report,
) -> Result<(), Refusal> {
    loop {
        let ops: Vec<Op> = steps.iter().map(|step| step.op.clone()).collect();
        let replies = call_all(gateway, group, &ops).await?;
        let has_progressed = replies.iter().any(Result::is_ok);

        for (step, reply) in std::mem::take(&mut steps).into_iter().zip(replies) {
            match reply {
                Ok(_) => report.add(step.lines),
                Err(_) if has_progressed => steps.push(step),
                Err(refusal) => {
                    step.lines.into_iter().for_each(|line| report.skip(line.object, &refusal.message))
                }
            }
        }

        if steps.is_empty() {
            return Ok(());
        }
    }
}
