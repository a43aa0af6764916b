//! Ends a response stream when its caller loses the permission for it.

use crate::admin::Responses;
use futures::StreamExt;
use futures::future::BoxFuture;
use quorate_auth::Caller;
use quorate_types::Refusal;

/// Forwards `responses` while `permitted` succeeds, and then ends with its refusal.
///
/// `permitted` runs before the first response, and again whenever users or roles change or the caller's token expires.
pub(super) fn while_permitted<T: Send + 'static>(
    responses: Responses<T>,
    caller: Caller,
    permitted: impl Fn(&Caller) -> Result<(), Refusal> + Send + 'static,
) -> Responses<T> {
    let revoked: BoxFuture<'static, Refusal> = Box::pin(async move {
        loop {
            // Created before the check, so that a change during the check is not missed.
            let changed = caller.with_cache().changed();
            if let Err(refusal) = permitted(&caller) {
                return refusal;
            }
            changed.await;
        }
    });
    let next = |state: Option<(Responses<T>, BoxFuture<'static, Refusal>)>| async move {
        let (mut responses, mut revoked) = state?;
        tokio::select! {
            biased;
            refusal = &mut revoked => Some((Err(refusal), None)),
            response = responses.next() => Some((response?, Some((responses, revoked)))),
        }
    };
    futures::stream::unfold(Some((responses, revoked)), next).boxed()
}
