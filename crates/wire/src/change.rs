//! [`ChangeRequest`]: the common fields of the requests that change topics, queues and bindings.

use crate::v1;

/// A request of `quorate.v1.Admin` that changes topics, queues or bindings.
pub trait ChangeRequest: prost::Message + Clone {
    /// The response to the request.
    type Response: Default;

    /// Virtual host in which the change is made.
    fn vhost(&self) -> &str;

    /// Session and sequence number of the change, if the caller numbers its changes.
    fn request_id(&self) -> Option<v1::RequestId>;

    /// Sets the session and sequence number of the change.
    #[must_use]
    fn with_request_id(self, request_id: v1::RequestId) -> Self;
}

/// Implements [`ChangeRequest`] for each pair of a request and its response.
macro_rules! change_requests {
    ($($request:ident -> $response:ident;)*) => {$(
        impl ChangeRequest for v1::$request {
            type Response = v1::$response;

            fn vhost(&self) -> &str {
                &self.vhost
            }

            fn request_id(&self) -> Option<v1::RequestId> {
                self.request_id
            }

            fn with_request_id(self, request_id: v1::RequestId) -> Self {
                Self { request_id: Some(request_id), ..self }
            }
        }
    )*};
}

change_requests! {
    CreateTopicRequest -> CreateTopicResponse;
    ConfigureTopicRequest -> ConfigureTopicResponse;
    DeleteTopicRequest -> DeleteTopicResponse;

    CreateQueueRequest -> CreateQueueResponse;
    ConfigureQueueRequest -> ConfigureQueueResponse;
    DeleteQueueRequest -> DeleteQueueResponse;
    PurgeQueueRequest -> PurgeQueueResponse;
    PauseQueueRequest -> PauseQueueResponse;
    ResumeQueueRequest -> ResumeQueueResponse;
    SeekQueueRequest -> SeekQueueResponse;
    RedriveDeadLettersRequest -> RedriveDeadLettersResponse;
    DiscardDeadLettersRequest -> DiscardDeadLettersResponse;
    CancelScheduledRequest -> CancelScheduledResponse;
    DeleteProducerRequest -> DeleteProducerResponse;

    BindRequest -> BindResponse;
    UnbindRequest -> UnbindResponse;
    BindTopicRequest -> BindTopicResponse;
    UnbindTopicRequest -> UnbindTopicResponse;
}
