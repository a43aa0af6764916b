//! Tests of the requester's side of request/reply.

use crate::consuming::TIMEOUT;
use crate::fake::FakeNode;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use quorate_client::{Client, ClientOptions, Message, PublishError, Reason, Refusal, RequestError, v1};
use quorate_wire::status_of;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The timeout of a request that is expected to time out.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test]
async fn forwarded_request_has_only_the_new_reply_headers() {
    let fake = FakeNode::default();
    let client = Client::new(&[fake.serve().await], ClientOptions::default()).unwrap();
    let forwarded = Message::new("x").header("reply-to", "old").header("correlation-id", "old");
    client.request("questions", forwarded, SHORT_TIMEOUT).await.unwrap_err();
    let headers = fake.state().headers.clone();
    assert!(headers.len() == 2 && headers.iter().all(|header| header.value != "old"), "{headers:?}");
}

#[tokio::test]
async fn request_reports_why_the_inbox_was_refused() {
    for (reason, timeout) in [(Reason::Unauthenticated, TIMEOUT), (Reason::LimitReached, SHORT_TIMEOUT)] {
        let fake = FakeNode::default();
        fake.state().refuse_inbox = Some(reason);
        let client = Client::new(&[fake.serve().await], ClientOptions::default()).unwrap();
        let error = client.request("questions", Message::new("x"), timeout).await.unwrap_err();
        assert_eq!(error, RequestError::Publish(PublishError::Refused(Refusal::new(reason, "no inbox"))));
    }
}

#[tonic::async_trait]
impl v1::requests_server::Requests for FakeNode {
    type OpenInboxStream = BoxStream<'static, Result<v1::OpenInboxResponse, Status>>;

    async fn open_inbox(
        &self,
        _: Request<v1::OpenInboxRequest>,
    ) -> Result<Response<Self::OpenInboxStream>, Status> {
        if let Some(reason) = self.state().refuse_inbox {
            return Err(status_of(&Refusal::new(reason, "no inbox")));
        }
        let opened = v1::open_inbox_response::Response::Opened(v1::InboxOpened { address: "inbox".into() });
        let opened = v1::OpenInboxResponse { response: Some(opened) };
        Ok(Response::new(stream::iter([Ok(opened)]).chain(stream::pending()).boxed()))
    }

    async fn reply(&self, _: Request<v1::ReplyRequest>) -> Result<Response<v1::ReplyResponse>, Status> {
        Err(Status::unimplemented("the fake does not pass on replies"))
    }
}
