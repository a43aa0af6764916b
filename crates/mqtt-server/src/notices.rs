//! The events of the node that concern an open connection.

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_broker::ShardClient;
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
    /// The node has lost the shard.
    Lost(Refusal),
}

/// Waits for each kind of notice once.
pub(crate) fn watch(shard: &ShardClient) -> Notices {
    let details = Arc::clone(shard.client().admission.details());

    Notices::from_iter([
        access_change(shard),
        shard.draining().map(|()| Notice::Draining).boxed(),
        shard.session_ended().map(Notice::Lost).boxed(),
        shard.cut_off().map(Notice::Lost).boxed(),
        async move { Notice::CloseRequested(details.close_requested().await.to_owned()) }.boxed(),
    ])
}

pub(crate) fn access_change(shard: &ShardClient) -> BoxFuture<'static, Notice> {
    shard.access_changed().map(|()| Notice::AccessChanged).boxed()
}
