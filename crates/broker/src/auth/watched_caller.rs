//! Tells a long-lived connection when it must check its permissions again.

use super::CachedCaller;
use futures::future::BoxFuture;
use quorate_types::{Permission, Refusal};

/// A caller that keeps using a permission, as a consumer does, and must stop when it loses that permission.
pub(crate) struct WatchedCaller {
    caller: CachedCaller,
    changed: BoxFuture<'static, ()>,
}

impl WatchedCaller {
    pub(crate) fn new(caller: CachedCaller) -> Self {
        Self { changed: caller.changed(), caller }
    }

    /// Checks that the caller has a permission for a topic or subscription.
    ///
    /// # Errors
    /// As [`CachedCaller::check`].
    pub(crate) fn check(
        &mut self,
        permission: Permission,
        namespace: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        self.caller.check(permission, namespace, name)
    }

    /// Waits until users or roles change. Every permission that is in use must then be checked again. Cancel safe.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the credentials are no longer valid, for example because the token has expired.
    pub(crate) async fn changed(&mut self) -> Result<(), Refusal> {
        (&mut self.changed).await;

        self.caller.clear_cache();
        self.changed = self.caller.changed();
        self.caller.check_authenticated()
    }
}
