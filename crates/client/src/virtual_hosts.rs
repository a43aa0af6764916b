//! [`Client`] methods for virtual hosts, which are namespaces with one shard, and for their policies and declarations.
//!
//! Except for the first two, they apply to the client's namespace.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use crate::settings::ConfigureMode;
use quorate_types::Reason;
use quorate_wire::v1;

impl Client {
    /// Lists the namespaces in which the user has a permission, with their numbers of queues and messages.
    ///
    /// # Errors
    /// [`CallError`] when no node answers.
    pub async fn virtual_hosts(&self) -> Result<Vec<v1::VirtualHostSummary>, CallError> {
        let request = v1::ListVirtualHostsRequest {};
        let list =
            self.call(request, async |node, r| node.virtual_hosts().list_virtual_hosts(r).await).await?;

        Ok(list.virtual_hosts)
    }

    /// Finds up to `limit` virtual hosts, queues, streams and topics whose names contain `text`, in all namespaces.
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
    pub async fn put_virtual_host(
        &self,
        description: Option<&str>,
        default_queue_type: Option<&str>,
    ) -> Result<(), CallError> {
        let request = v1::PutVirtualHostRequest {
            namespace: self.namespace_name(),
            description: description.map(str::to_owned),
            default_queue_type: default_queue_type.map(str::to_owned),
        };

        self.call(request, async |node, r| node.virtual_hosts().put_virtual_host(r).await).await.map(drop)
    }

    /// Returns the metadata and the policies of the virtual host.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_NOT_FOUND`, `PERMISSION_DENIED`, or no answer.
    pub async fn describe_virtual_host(&self) -> Result<v1::DescribeVirtualHostResponse, CallError> {
        let request = v1::DescribeVirtualHostRequest { namespace: self.namespace_name() };
        self.call(request, async |node, r| node.virtual_hosts().describe_virtual_host(r).await).await
    }

    /// Counts what [`Client::delete_virtual_host`] would delete.
    ///
    /// # Errors
    /// As for the deletion.
    pub async fn preview_virtual_host_deletion(&self) -> Result<v1::DeleteVirtualHostResponse, CallError> {
        let request = v1::DeleteVirtualHostRequest { namespace: self.namespace_name(), dry_run: true };
        self.call(request, async |node, r| node.virtual_hosts().delete_virtual_host(r).await).await
    }

    /// Deletes the virtual host with its queues, their messages, and all permissions for it.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_NOT_FOUND`, `NAMESPACE_PROTECTED`, `PERMISSION_DENIED`, `NAMESPACE_NOT_EMPTY` for the
    /// default namespace, or no answer.
    pub async fn delete_virtual_host(&self) -> Result<(), CallError> {
        let request = v1::DeleteVirtualHostRequest { namespace: self.namespace_name(), dry_run: false };
        let (result, retried) = self
            .call_reporting_retry(request, async |node, r| node.virtual_hosts().delete_virtual_host(r).await)
            .await;

        // If the delete was retried, the earlier attempt may have succeeded.
        if retried && is_refused(&result, Reason::NamespaceNotFound) { Ok(()) } else { result.map(drop) }
    }

    /// Creates or replaces a policy. Returns the number of waiting messages that this removes.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `WOULD_DELETE_MESSAGES`, `PERMISSION_DENIED`, or no answer.
    pub async fn put_policy(&self, policy: v1::Policy, mode: ConfigureMode) -> Result<u64, CallError> {
        let request = self.policy_request(policy, mode);
        let change = self.call(request, async |node, r| node.virtual_hosts().change_policy(r).await).await?;

        Ok(change.removed_messages)
    }

    /// Deletes the policy with the name and the kind of `policy`. Returns the number of waiting messages that are removed
    /// because another policy then applies.
    ///
    /// # Errors
    /// As for [`Client::put_policy`]. `INVALID_ARGUMENT` means that the policy does not exist.
    pub async fn delete_policy(&self, policy: v1::Policy, mode: ConfigureMode) -> Result<u64, CallError> {
        let request = v1::ChangePolicyRequest { delete: true, ..self.policy_request(policy, mode) };
        let change = self.call(request, async |node, r| node.virtual_hosts().change_policy(r).await).await?;

        Ok(change.removed_messages)
    }

    /// Declares a queue or a stream as an AMQP client does. The namespace of `request` is ignored.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, also if a different queue has the name; `PERMISSION_DENIED`, or no answer.
    pub async fn declare_queue(&self, request: v1::DeclareQueueRequest) -> Result<(), CallError> {
        let request = v1::DeclareQueueRequest { namespace: self.namespace_name(), ..request };
        self.call(request, async |node, r| node.virtual_hosts().declare_queue(r).await).await.map(drop)
    }

    /// Declares an exchange as an AMQP client does. The namespace of `request` is ignored.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, also if a different exchange has the name; `PERMISSION_DENIED`, or no answer.
    pub async fn declare_exchange(&self, request: v1::DeclareExchangeRequest) -> Result<(), CallError> {
        let request = v1::DeclareExchangeRequest { namespace: self.namespace_name(), ..request };
        self.call(request, async |node, r| node.virtual_hosts().declare_exchange(r).await).await.map(drop)
    }

    fn policy_request(&self, policy: v1::Policy, mode: ConfigureMode) -> v1::ChangePolicyRequest {
        v1::ChangePolicyRequest {
            namespace: self.namespace_name(),
            policy: Some(policy),
            delete: false,
            dry_run: matches!(mode, ConfigureMode::DryRun),
            allow_deletion: matches!(mode, ConfigureMode::AllowDeletion),
        }
    }
}
