//! Remembers the link of an exchange that no policy asks for any more, until it has moved its last messages.
//!
//! The *record* is the row of a deleted link, through which the next leader continues. Its definition is a list of names.

use crate::plan::Plan;
use quorate_broker::LinkTerm;
use quorate_machine::{Link, LinkKind};
use serde_json::json;
use std::sync::Arc;

/// `None` unless the plan is that of an exchange, and its queue is to be deleted in the end.
pub(crate) fn record_of(plan: &Plan, term: &LinkTerm) -> Option<Arc<Link>> {
    let ends = &plan.exchange().filter(|link| !link.keeps_queue && plan.collects(term.vhost()))?.ends;
    let names = json!([plan.labels.get("upstream")?, ends.name.as_str(), ends.remote_name]);

    let row = Link::new(plan.key.clone(), plan.id, plan.borrower.clone(), names.to_string());
    Some(Arc::new(Link { is_deleted: true, ..row }))
}

/// The upstream, the local exchange and the remote one. `None` if the row is no record.
pub(crate) fn names_in(row: &Link) -> Option<[String; 3]> {
    serde_json::from_str(&row.definition).ok().filter(|_| row.key.kind == LinkKind::FederationUpstream)
}
