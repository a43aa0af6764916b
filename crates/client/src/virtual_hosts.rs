//! [`Client`] methods for virtual hosts, and for their policies.
//!
//! Except for the first two, they apply to the client's virtual host.

use crate::client::Client;
use crate::error::CallError;
use crate::settings::ConfigureMode;
use quorate_wire::v1;

impl Client {
    /// Lists the virtual hosts in which the user has a permission, with their numbers of queues and messages.
    ///
    /// # Errors
    /// [`CallError`] when no node answers.
    pub async fn summarize_vhosts(&self) -> Result<Vec<v1::VirtualHostSummary>, CallError> {
        let request = v1::SummarizeVhostsRequest {};
        let list = self.call(request, async |node, r| node.virtual_hosts().summarize_vhosts(r).await).await?;

        Ok(list.virtual_hosts)
    }

    /// Finds up to `limit` virtual hosts, queues, streams and topics whose names contain `text`.
    ///
    /// # Errors
    /// [`CallError`] when no node answers.
    pub async fn search(&self, text: &str, limit: u32) -> Result<v1::SearchResponse, CallError> {
        let request = v1::SearchRequest { text: text.to_owned(), limit };
        self.call(request, async |node, r| node.virtual_hosts().search(r).await).await
    }

    /// Creates the virtual host unless it exists, and stores the metadata that is given.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn put_vhost(
        &self,
        description: Option<&str>,
        default_queue_type: Option<&str>,
    ) -> Result<(), CallError> {
        let request = v1::CreateVhostRequest {
            vhost: self.vhost_name(),
            description: description.map(str::to_owned),
            default_queue_type: default_queue_type.map(str::to_owned),
        };

        self.call(request, async |node, r| node.admin().create_vhost(r).await).await.map(drop)
    }

    /// Returns the metadata and the policies of the virtual host.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, `PERMISSION_DENIED`, or no answer.
    pub async fn get_vhost_settings(&self) -> Result<v1::GetVhostSettingsResponse, CallError> {
        let request = v1::GetVhostSettingsRequest { vhost: self.vhost_name(), with_policy_uses: false };
        self.call(request, async |node, r| node.virtual_hosts().get_vhost_settings(r).await).await
    }

    /// Finds the queues and exchanges that each policy matches.
    ///
    /// # Errors
    /// As for [`Client::get_vhost_settings`].
    pub async fn policy_uses(&self) -> Result<Vec<v1::PolicyUse>, CallError> {
        let request = v1::GetVhostSettingsRequest { vhost: self.vhost_name(), with_policy_uses: true };
        let settings = self.call(request, async |node, r| node.virtual_hosts().get_vhost_settings(r).await);

        Ok(settings.await?.policy_uses)
    }

    /// Counts what [`Client::delete_vhost_with_contents`] would delete.
    ///
    /// # Errors
    /// As for the deletion.
    pub async fn preview_vhost_deletion(&self) -> Result<v1::DeleteVhostResponse, CallError> {
        let request = v1::DeleteVhostRequest {
            vhost: self.vhost_name(),
            with_contents: true,
            dry_run: true,
            ..Default::default()
        };
        self.request_vhost_deletion(request).await
    }

    /// Deletes the virtual host with its queues, their messages, and all permissions for it.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, `VHOST_PROTECTED`, `PERMISSION_DENIED`, `VHOST_NOT_EMPTY` for the
    /// default virtual host, or no answer.
    pub async fn delete_vhost_with_contents(&self) -> Result<(), CallError> {
        let request =
            v1::DeleteVhostRequest { vhost: self.vhost_name(), with_contents: true, ..Default::default() };
        self.request_vhost_deletion(request).await.map(drop)
    }

    /// Creates or replaces a policy. Returns the number of waiting messages that this removes.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `WOULD_DELETE_MESSAGES`, `PERMISSION_DENIED`, or no answer.
    pub async fn put_policy(&self, policy: v1::Policy, mode: ConfigureMode) -> Result<u64, CallError> {
        let request = v1::ChangePolicyRequest { policy: Some(policy), ..Default::default() };

        Ok(self.change_policy(request, mode).await?.removed_messages)
    }

    /// Stores, renames or deletes a policy. The client sets `vhost`, `dry_run` and `allow_deletion`.
    ///
    /// # Errors
    /// As for [`Client::put_policy`]. For a deletion, `INVALID_ARGUMENT` means that the policy does not exist.
    pub async fn change_policy(
        &self,
        request: v1::ChangePolicyRequest,
        mode: ConfigureMode,
    ) -> Result<v1::ChangePolicyResponse, CallError> {
        let request = v1::ChangePolicyRequest {
            vhost: self.vhost_name(),
            dry_run: mode == ConfigureMode::DryRun,
            allow_deletion: mode == ConfigureMode::AllowDeletion,
            ..request
        };

        self.call(request, async |node, r| node.virtual_hosts().change_policy(r).await).await
    }
}
