//! [`Client`] methods that manage the rate and stream limits of namespaces and users.

use crate::channel::Channel;
use crate::client::Client;
use crate::error::CallError;
use quorate_wire::v1;
use quorate_wire::v1::quotas_client::QuotasClient;

fn quotas_client(channel: Channel) -> QuotasClient<Channel> {
    QuotasClient::new(channel)
}

impl Client {
    /// Creates or replaces the quota of a namespace or a user.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `LIMIT_REACHED`, or no answer.
    pub async fn put_quota(&self, quota: v1::Quota) -> Result<(), CallError> {
        let request = v1::PutQuotaRequest { quota: Some(quota) };
        self.call(request, async |channel, r| quotas_client(channel).put(r).await).await.result.map(drop)
    }

    /// Deletes a quota. Does nothing if it does not exist.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, or no answer.
    pub async fn delete_quota(&self, scope: v1::quota::Scope) -> Result<(), CallError> {
        let quota = v1::Quota { scope: Some(scope), ..Default::default() };
        let request = v1::DeleteQuotaRequest { quota: Some(quota) };
        self.call(request, async |channel, r| quotas_client(channel).delete(r).await).await.result.map(drop)
    }

    /// Lists namespace quotas and then user quotas, each sorted by name.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer.
    pub async fn quotas(&self) -> Result<Vec<v1::Quota>, CallError> {
        let request = v1::ListQuotasRequest {};
        let call = self.call(request, async |channel, r| quotas_client(channel).list(r).await);
        call.await.result.map(|response| response.quotas)
    }
}
