//! Checks that a consumer is still permitted to consume while its stream is open.

use crate::auth::CachedCaller;
use futures::future::BoxFuture;
use quorate_types::{Permission, Refusal};

/// The permission of one caller to consume one subscription.
pub(super) struct Permit {
    caller: CachedCaller,
    namespace: String,
    subscription: String,
    /// Completes when the permission must be checked again.
    changed: BoxFuture<'static, ()>,
}

impl Permit {
    /// Creates the permit without checking it. Call [`Self::check`] first.
    pub(super) fn new(caller: CachedCaller, namespace: String, subscription: String) -> Self {
        Self { changed: caller.changed(), caller, namespace, subscription }
    }

    /// Checks the permission.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` or `UNAUTHENTICATED`.
    pub(super) fn check(&mut self) -> Result<(), Refusal> {
        self.caller.check(Permission::Consume, &self.namespace, &self.subscription)?;
        self.changed = self.caller.changed();
        Ok(())
    }

    /// Completes when the permission must be checked again. Cancel safe.
    pub(super) async fn changed(&mut self) {
        (&mut self.changed).await;
    }
}
