//! [`Client`] methods that show and delete the sessions and retained messages of MQTT clients.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use quorate_types::Reason;
use quorate_wire::v1;

impl Client {
    /// Returns one page of the sessions for which the user has a permission. The client sets `vhost`.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, or no answer.
    pub async fn mqtt_sessions(
        &self,
        request: v1::ListMqttSessionsRequest,
    ) -> Result<v1::ListMqttSessionsResponse, CallError> {
        let request = v1::ListMqttSessionsRequest { vhost: self.vhost_name(), ..request };
        self.call(request, async |node, r| node.mqtt().list_mqtt_sessions(r).await).await
    }

    /// Returns a session with its subscriptions.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, `PERMISSION_DENIED`, or no answer.
    pub async fn describe_mqtt_session(
        &self,
        client_id: &str,
    ) -> Result<v1::DescribeMqttSessionResponse, CallError> {
        let request =
            v1::DescribeMqttSessionRequest { vhost: self.vhost_name(), client_id: client_id.to_owned() };
        self.call(request, async |node, r| node.mqtt().describe_mqtt_session(r).await).await
    }

    /// Deletes a session with its messages. Its client is disconnected, and its will is published.
    ///
    /// # Errors
    /// As for [`Client::describe_mqtt_session`].
    pub async fn delete_mqtt_session(&self, client_id: &str) -> Result<(), CallError> {
        let request =
            v1::DeleteMqttSessionRequest { vhost: self.vhost_name(), client_id: client_id.to_owned() };
        let (result, retried) = self
            .call_reporting_retry(request, async |node, r| node.mqtt().delete_mqtt_session(r).await)
            .await;

        // If the delete was retried, the earlier attempt may have succeeded.
        if retried && is_refused(&result, Reason::QueueNotFound) { Ok(()) } else { result.map(drop) }
    }

    /// Returns one page of retained messages. The client sets `vhost`.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn retained_messages(
        &self,
        request: v1::ListRetainedMessagesRequest,
    ) -> Result<v1::ListRetainedMessagesResponse, CallError> {
        let request = v1::ListRetainedMessagesRequest { vhost: self.vhost_name(), ..request };
        self.call(request, async |node, r| node.mqtt().list_retained_messages(r).await).await
    }

    /// Deletes the retained messages that match an MQTT topic filter. Returns their number, which is too low after a retry.
    ///
    /// # Errors
    /// As for [`Client::retained_messages`].
    pub async fn delete_retained_messages(&self, filter: &str) -> Result<u64, CallError> {
        let request =
            v1::DeleteRetainedMessagesRequest { vhost: self.vhost_name(), filter: filter.to_owned() };
        Ok(self.call(request, async |node, r| node.mqtt().delete_retained_messages(r).await).await?.messages)
    }
}
