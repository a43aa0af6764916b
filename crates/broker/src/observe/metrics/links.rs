//! The metrics of the links that this node runs, for up to [`crate::observe::stats::REPORTED_MAX`] of them.

use super::page::Page;
use std::fmt;

/// The state and the counters of one link.
#[derive(Debug, Default)]
pub(crate) struct LinkStats {
    pub(crate) vhost: String,
    pub(crate) component: &'static str,
    pub(crate) name: String,
    pub(crate) is_blocked: bool,
    pub(crate) is_paused: bool,
    pub(crate) pending: u64,
    pub(crate) moved: u64,
    pub(crate) discarded: u64,
    pub(crate) failures: u64,
}

pub(super) fn write(page: &mut Page<'_>, links: &[LinkStats]) -> fmt::Result {
    let each = |value: fn(&LinkStats) -> u64| {
        links.iter().map(move |link| {
            let labels =
                [("vhost", link.vhost.as_str()), ("component", link.component), ("link", link.name.as_str())];
            (labels, value(link))
        })
    };

    let help = "1 while the link cannot move messages, and tries again";
    page.gauges("quorate_link_blocked", help, each(|link| link.is_blocked.into()))?;
    page.gauges("quorate_link_paused", "1 while the link is paused", each(|link| link.is_paused.into()))?;
    page.gauges("quorate_link_pending_messages", "Messages that the link holds", each(|link| link.pending))?;

    let help = "Messages that the link's destination has confirmed";
    page.counters("quorate_link_moved_messages", help, each(|link| link.moved))?;
    let help = "Messages that the link's destination exchange has routed to no queue";
    page.counters("quorate_link_discarded_messages", help, each(|link| link.discarded))?;
    let help = "Failed attempts of the link to open an end or to deliver messages";
    page.counters("quorate_link_failures", help, each(|link| link.failures))
}
