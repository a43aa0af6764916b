//! Accepts the requests for `/v1`: logs the user in, reads the body, and opens the virtual host.

use crate::problem::{Problem, Reply};
use crate::route::{Action, Route};
use crate::{publish, pull, relay, settle};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, USER_AGENT, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts as Head;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_broker::{
    Broker, Client, Handover, MessageForm, OpenOptions, Opened, Protocol, RequestBody, WebConnection,
    is_from_web_page,
};
use quorate_types::{Entropy, Reason, Refusal};
use quorate_wire::{CLIENT_NAME_KEY, sanitize_client_name};
use std::sync::Arc;

const DESCRIPTION: &str = include_str!("openapi.json");

/// The largest payload, as in AMQP.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// A pull ignores its body, but some clients cannot send a POST without one.
const IGNORED_BYTES_MAX: usize = 1 << 10;

const OPTIONS: OpenOptions = OpenOptions {
    client_retries: true,
    is_long_lived: false,
    administrators_impersonate: true,
    form: MessageForm::Grpc,
};

/// The HTTP API of a node.
pub struct HttpApi {
    broker: Broker,
    /// The source of the tokens in leases.
    entropy: Arc<dyn Entropy>,
}

impl HttpApi {
    /// Creates an API that answers every request for messages with 503 until the node belongs to a cluster.
    pub fn new(broker: Broker, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        Arc::new(Self { broker, entropy })
    }

    /// Returns a router that serves `/v1`, and passes all other requests to `others`.
    pub fn in_front_of(self: Arc<Self>, others: Router) -> Router {
        Router::new().route("/v1/{*path}", any(move |request| self.respond(request))).fallback_service(others)
    }

    fn respond(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        let headers = [(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];

        Box::pin(async move { (headers, self.handle(request).await).into_response() })
    }

    async fn handle(&self, request: Request) -> Reply {
        let (head, body) = request.into_parts();
        let Route::Messages { vhost, action } = Route::parse(&head.method, head.uri.path())? else {
            return Ok(([(CONTENT_TYPE, "application/json")], DESCRIPTION).into_response());
        };
        if is_from_web_page(&head.headers) {
            return Err(Refusal::new(Reason::PermissionDenied, "a web page may not call the HTTP API").into());
        }

        let not_ready = || Refusal::new(Reason::NotReady, "the node is starting: use another node");
        let connection = head.extensions.get::<WebConnection>().ok_or_else(not_ready)?;
        let may_relay = !connection.is_relayed();
        let client = identify(connection, &head).await?;

        let report = |refusal: Refusal| {
            client.report_refusal(&refusal);
            Problem::from(refusal)
        };
        let body = read_body(body, &action, &client).await.map_err(report)?;

        let handover = may_relay.then(|| Handover { protocol: Protocol::WEB, state: Bytes::new() });
        let vhost = match self.broker.open(&client, &vhost, OPTIONS, handover).await.map_err(report)? {
            Opened::Local(vhost) => vhost,
            Opened::Relayed(link) => {
                return relay::forward(link, &client, head, body.bytes).await.map_err(report);
            }
        };
        match action {
            Action::Publish(topic) => publish::publish(&vhost, topic, &head, body.bytes).await,
            Action::Pull(queue) => {
                pull::pull(&vhost, queue, head.uri.query(), &*self.entropy).await.map_err(report)
            }
            Action::Settle(queue) => settle::settle(&vhost, queue, head.uri.query(), body).await,
        }
    }
}

/// Logs the sender of a request in.
async fn identify(connection: &WebConnection, head: &Head) -> Result<Client, Refusal> {
    let client = connection.authenticate(&head.headers).await?;

    let name = head.headers.get(CLIENT_NAME_KEY).or(head.headers.get(USER_AGENT));
    let name = name.map_or(&[][..], |name| name.as_bytes());
    client.admission.details().set_client_name(name);

    Ok(Client { protocol: Protocol::HTTP, name: sanitize_client_name(name).into(), ..client })
}

async fn read_body(body: Body, action: &Action, client: &Client) -> Result<RequestBody, Refusal> {
    let bytes_max = match action {
        Action::Publish(_) => PAYLOAD_BYTES_MAX,
        Action::Pull(_) => IGNORED_BYTES_MAX,
        Action::Settle(_) => settle::BODY_BYTES_MAX,
    };

    RequestBody::read(body, bytes_max, client).await
}
