//! [`Client`] methods for links: the tasks of a virtual host that move messages, such as shovels.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use quorate_types::Reason;
use quorate_wire::v1;

impl Client {
    /// Creates or replaces a link, and returns whether it is new. `definition` is a JSON object with RabbitMQ's keys. Without
    /// `paused`, a new link runs and an existing one stays as it is. The link is durable when this returns.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `PERMISSION_DENIED`, `LIMIT_REACHED`, `QUEUE_NOT_FOUND` for the queue of a webhook, or no
    /// answer.
    pub async fn put_link(
        &self,
        key: &v1::LinkKey,
        definition: &str,
        paused: Option<bool>,
    ) -> Result<bool, CallError> {
        self.send_link(v1::PutLinkRequest { paused, ..self.put_link_request(key, definition) }).await
    }

    /// Checks that [`Client::put_link`] would accept a definition, and changes nothing. Its queues need not exist yet.
    ///
    /// # Errors
    /// As for [`Client::put_link`].
    pub async fn check_link(&self, key: &v1::LinkKey, definition: &str) -> Result<(), CallError> {
        let request = v1::PutLinkRequest { dry_run: true, ..self.put_link_request(key, definition) };
        self.send_link(request).await.map(drop)
    }

    /// Lists the links that the user may see, with their states and without their definitions.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, `PERMISSION_DENIED`, or no answer.
    pub async fn links(&self) -> Result<v1::ListLinksResponse, CallError> {
        self.list_links(None).await
    }

    /// Lists the links that consume a queue.
    ///
    /// # Errors
    /// As for [`Client::links`].
    pub async fn links_of_queue(&self, queue: &str) -> Result<Vec<v1::Link>, CallError> {
        Ok(self.list_links(Some(queue.to_owned())).await?.links)
    }

    /// Returns a link with its definition, in which the secrets are hidden.
    ///
    /// # Errors
    /// [`CallError`]: `LINK_NOT_FOUND`, `PERMISSION_DENIED`, or no answer.
    pub async fn describe_link(&self, key: &v1::LinkKey) -> Result<v1::DescribeLinkResponse, CallError> {
        let request = self.describe_link_request(key);
        self.call(request, async |node, r| node.links().describe_link(r).await).await
    }

    /// Returns the definition of a link as it is stored, with its secrets. Requires `administer`.
    ///
    /// # Errors
    /// As for [`Client::describe_link`].
    pub async fn link_definition(&self, key: &v1::LinkKey) -> Result<String, CallError> {
        let request = v1::DescribeLinkRequest { with_secrets: true, ..self.describe_link_request(key) };
        let details = self.call(request, async |node, r| node.links().describe_link(r).await).await?;

        Ok(details.link.unwrap_or_default().definition)
    }

    /// Counts the unsettled messages in the source queue of a link. `None` if that queue is on another server, or cannot be
    /// described.
    pub async fn messages_of_link(&self, link: &v1::Link) -> Option<u64> {
        let counters = self.describe_queue(&link.source_queue).await.ok()?.counters();
        Some(counters.unsettled())
    }

    /// Pauses, resumes or restarts a link.
    ///
    /// # Errors
    /// As for [`Client::describe_link`].
    pub async fn control_link(&self, key: &v1::LinkKey, action: v1::LinkAction) -> Result<(), CallError> {
        let request = v1::ControlLinkRequest {
            vhost: self.vhost_name(),
            key: Some(key.clone()),
            action: action.into(),
        };

        self.call(request, async |node, r| node.links().control_link(r).await).await.map(drop)
    }

    /// Deletes a link. The messages that it has not moved stay in its source.
    ///
    /// # Errors
    /// As for [`Client::describe_link`].
    pub async fn delete_link(&self, key: &v1::LinkKey) -> Result<(), CallError> {
        let request = v1::DeleteLinkRequest { vhost: self.vhost_name(), key: Some(key.clone()) };
        let (result, retried) =
            self.call_reporting_retry(request, async |node, r| node.links().delete_link(r).await).await;

        // If the delete was retried, the earlier attempt may have succeeded.
        if retried && is_refused(&result, Reason::LinkNotFound) { Ok(()) } else { result.map(drop) }
    }

    async fn send_link(&self, request: v1::PutLinkRequest) -> Result<bool, CallError> {
        // A definition can contain passwords.
        let client = self.for_password(Some(&request.definition))?;

        Ok(client.call(request, async |node, r| node.links().put_link(r).await).await?.is_new)
    }

    async fn list_links(&self, source_queue: Option<String>) -> Result<v1::ListLinksResponse, CallError> {
        let request = v1::ListLinksRequest { vhost: self.vhost_name(), source_queue };
        self.call(request, async |node, r| node.links().list_links(r).await).await
    }

    fn put_link_request(&self, key: &v1::LinkKey, definition: &str) -> v1::PutLinkRequest {
        v1::PutLinkRequest {
            vhost: self.vhost_name(),
            key: Some(key.clone()),
            definition: definition.to_owned(),
            paused: None,
            dry_run: false,
        }
    }

    fn describe_link_request(&self, key: &v1::LinkKey) -> v1::DescribeLinkRequest {
        v1::DescribeLinkRequest { vhost: self.vhost_name(), key: Some(key.clone()), with_secrets: false }
    }
}
