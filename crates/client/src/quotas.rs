//! [`Client`] methods that manage the rate and stream limits of virtual hosts and users.

use crate::client::Client;
use crate::error::CallError;
use quorate_wire::v1;

impl Client {
    /// Creates or replaces the quota of a virtual host or a user.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `LIMIT_REACHED`, `PERMISSION_DENIED`, or no answer.
    pub async fn put_quota(&self, quota: v1::Quota) -> Result<(), CallError> {
        let request = v1::PutQuotaRequest { quota: Some(quota) };
        self.call(request, async |node, r| node.quotas().put(r).await).await.map(drop)
    }

    /// Deletes a quota. Does nothing if it does not exist.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn delete_quota(&self, scope: v1::quota::Scope) -> Result<(), CallError> {
        let quota = v1::Quota { scope: Some(scope), ..Default::default() };
        let request = v1::DeleteQuotaRequest { quota: Some(quota) };
        self.call(request, async |node, r| node.quotas().delete(r).await).await.map(drop)
    }

    /// Lists virtual host quotas and then user quotas, each sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, or no answer.
    pub async fn quotas(&self) -> Result<Vec<v1::Quota>, CallError> {
        let request = v1::ListQuotasRequest {};
        Ok(self.call(request, async |node, r| node.quotas().list(r).await).await?.quotas)
    }
}
