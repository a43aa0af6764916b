//! The events of the node that concern an open connection.

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_broker::VhostClient;
use quorate_types::Refusal;
use std::sync::Arc;

/// A future is polled only after it was woken, so these cost a busy connection no time.
pub(crate) type Notices = FuturesUnordered<BoxFuture<'static, Notice>>;

/// Something that a connection must react to.
pub(crate) enum Notice {
    /// The user or its roles have changed.
    AccessChanged,
    /// The node has stopped serving clients.
    Draining,
    /// An operator closes the connection, for this reason.
    CloseRequested(String),
    /// The node has lost the virtual host.
    Lost(Refusal),
}

/// Waits for each kind of notice once.
pub(crate) fn watch(vhost: &VhostClient) -> Notices {
    let details = Arc::clone(vhost.client().admission.details());

    Notices::from_iter([
        access_change(vhost),
        vhost.draining().map(|()| Notice::Draining).boxed(),
        vhost.session_ended().map(Notice::Lost).boxed(),
        vhost.cut_off().map(Notice::Lost).boxed(),
        async move { Notice::CloseRequested(details.close_requested().await.to_owned()) }.boxed(),
    ])
}

pub(crate) fn access_change(vhost: &VhostClient) -> BoxFuture<'static, Notice> {
    vhost.access_changed().map(|()| Notice::AccessChanged).boxed()
}
