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

/// These keep a list of objects readable in the status, and small in the system group.
pub(super) const NAMED_MAX: usize = 10;
const DESCRIPTION_CHARS_MAX: usize = 500;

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
    Skip(Skip),
}

/// Why an entry is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Skip {
    /// A mistake, or a feature that Quorate lacks. It keeps a node from importing its file.
    Invalid,
    /// The entry is valid, but the cluster stays different from it. The status names the object.
    Differs,
    /// Quorate has no use for the entry.
    Ignored,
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

    pub(super) fn is_about(&self, object: &Object) -> bool {
        self.object == *object
    }

    fn describe(&self) -> String {
        format!("{} ({})", self.object, self.detail).chars().take(DESCRIPTION_CHARS_MAX).collect()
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
}

impl Report {
    pub(super) fn add(&mut self, lines: impl IntoIterator<Item = Line>) {
        self.lines.extend(lines);
    }

    pub(super) fn add_steps(&mut self, steps: Vec<Step>) {
        self.add(steps.into_iter().flat_map(|step| step.lines));
    }

    /// Reports an invalid entry.
    pub(super) fn skip(&mut self, object: Object, reason: impl Display) {
        self.add_skipped(Skip::Invalid, object, reason);
    }

    /// Reports the objects of a step that cannot be applied.
    pub(super) fn skip_step(&mut self, step: Step, reason: &str) {
        step.lines.into_iter().for_each(|line| self.skip(line.object, reason));
    }

    /// Reports a valid entry from which the cluster stays different.
    pub(super) fn leave_different(&mut self, object: Object, reason: impl Display) {
        self.add_skipped(Skip::Differs, object, reason);
    }

    /// Reports an entry that Quorate ignores on purpose.
    pub(super) fn ignore(&mut self, object: Object, reason: impl Display) {
        self.add_skipped(Skip::Ignored, object, reason);
    }

    /// Reports the object as skipped if `result` is an error.
    pub(super) fn unless_skipped<T>(&mut self, object: &Object, result: Result<T, Refusal>) -> Option<T> {
        result.map_err(|refusal| self.skip(object.clone(), refusal.message)).ok()
    }

    /// # Errors
    /// `INVALID_ARGUMENT`, which names the invalid entries.
    pub(super) fn check_valid(&self) -> Result<(), Refusal> {
        let invalid = self.summary_of(&[Skip::Invalid]);

        if invalid.is_empty() { Ok(()) } else { Err(Refusal::invalid(format!("cannot import {invalid}"))) }
    }

    /// Names the skipped objects that Quorate does not ignore on purpose.
    pub(super) fn differences(&self) -> String {
        self.summary_of(&[Skip::Invalid, Skip::Differs])
    }

    /// Describes each skipped object.
    pub(super) fn skipped(&self) -> impl Iterator<Item = String> {
        self.lines_of(&[Skip::Differs, Skip::Ignored, Skip::Invalid]).map(Line::describe)
    }

    pub(super) fn into_response(self, removed_messages: u64) -> v1::ImportDefinitionsResponse {
        let skipped = self.lines_of(&[Skip::Invalid, Skip::Differs]).map(|line| &line.object);
        let missing_objects = BTreeSet::from_iter(skipped.filter(|object| object.is_topology())).len() as u64;

        v1::ImportDefinitionsResponse {
            objects: self.lines.into_iter().map(line_to_proto).collect(),
            removed_messages,
            missing_objects,
        }
    }

    fn add_skipped(&mut self, skip: Skip, object: Object, reason: impl Display) {
        self.lines.insert(Line { action: Action::Skip(skip), object, detail: reason.to_string() });
    }

    fn lines_of(&self, kinds: &[Skip]) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(|line| matches!(line.action, Action::Skip(skip) if kinds.contains(&skip)))
    }

    fn summary_of(&self, kinds: &[Skip]) -> String {
        let mut lines = self.lines_of(kinds);
        let mut parts = Vec::from_iter(lines.by_ref().take(NAMED_MAX).map(Line::describe));

        let others = lines.count();
        parts.extend((others > 0).then(|| format!("and {others} more")));
        parts.join("; ")
    }
}

fn line_to_proto(Line { action, object, detail }: Line) -> v1::ImportedObject {
    let action = match action {
        Action::Create => "create",
        Action::Change => "change",
        Action::Skip(_) => "skip",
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
                Err(refusal) => report.skip_step(step, &refusal.message),
            }
        }

        if steps.is_empty() {
            return Ok(());
        }
    }
}
