//! Tests of the requester's side of request/reply.

use crate::consuming::TIMEOUT;
use crate::fake::FakeNode;
use quorate_client::{Client, ClientOptions, Message, PublishError, Reason, RequestError};
use std::time::Duration;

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
async fn request_reports_why_its_reply_queue_was_refused_and_the_next_one_tries_again() {
    let fake = FakeNode::default();
    fake.state().refuse_attach = Some(Reason::Unauthenticated);
    let client = Client::new(&[fake.serve().await], ClientOptions::default()).unwrap();

    let error = client.request("questions", Message::new("x"), TIMEOUT).await.unwrap_err();
    assert!(
        matches!(error, RequestError::Publish(PublishError::Refused(refusal)) if refusal.reason == Reason::Unauthenticated)
    );

    fake.state().refuse_attach = None;
    let error = client.request("questions", Message::new("x"), SHORT_TIMEOUT).await.unwrap_err();
    assert_eq!(error, RequestError::TimedOut { after: SHORT_TIMEOUT, stored: true });
}
