//! Runs the action of each form once, however often a browser or a proxy submits it.
//!
//! The cluster records each form before its action runs, so no node runs it again. The node that has run it also remembers the
//! result, because after a double click the browser shows only the answer to the second request.

use super::Dashboard;
use super::form::Form;
use crate::actions::{Action, Done};
use crate::visit::{Failure, Visit};
use parking_lot::Mutex;
use quorate_broker::{FormKey, FormUse};
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of results that a node remembers. Each can quote a whole form.
const RESULTS_MAX: usize = 64;

/// The newest forms that this node has received, oldest first.
#[derive(Default)]
pub(super) struct Submissions(Mutex<VecDeque<(FormKey, Slot)>>);

/// The result of a form, once it has succeeded. It is locked while the action runs.
type Slot = Arc<tokio::sync::Mutex<Option<Done>>>;

impl Submissions {
    fn slot(&self, key: FormKey) -> Slot {
        let mut slots = self.0.lock();
        if let Some((_, slot)) = slots.iter().find(|(known, _)| *known == key) {
            return Arc::clone(slot);
        }

        let slot = Slot::default();
        slots.push_back((key, Arc::clone(&slot)));
        if slots.len() > RESULTS_MAX {
            slots.pop_front();
        }
        slot
    }
}

/// Runs an action unless its form was submitted before. The action continues if the browser closes its connection.
pub(super) async fn run_once(
    dashboard: Arc<Dashboard>,
    action: Action,
    form: Form,
    visit: Visit,
) -> Result<Done, Failure> {
    let task = tokio::spawn(async move {
        let slot = dashboard.submissions.slot(form.key);
        let mut result = slot.lock().await;

        match &*result {
            Some(done) => Ok(done.clone()),
            None => Ok(result.insert(record_and_run(&dashboard, action, &form, &visit).await?).clone()),
        }
    });

    task.await.unwrap_or_else(|error| Err(Failure::TimedOut(error.to_string())))
}

async fn record_and_run(
    dashboard: &Dashboard,
    action: Action,
    form: &Form,
    visit: &Visit,
) -> Result<Done, Failure> {
    let sign_ins = &dashboard.sign_ins;

    match sign_ins.use_form(&form.id, form.key, &visit.viewer.user).await.map_err(Failure::Refused)? {
        FormUse::First => {}
        FormUse::Repeated => return Ok(action.already_submitted(visit).await),
        FormUse::Expired => return Err(Failure::Expired),
    }

    let result = action.run(visit).await;
    if result.as_ref().is_err_and(|failure| !failure.is_uncertain()) {
        sign_ins.forget_form(form.key).await;
    }
    result
}
