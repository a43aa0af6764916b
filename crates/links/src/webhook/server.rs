//! Posts one message to the server of a webhook, and interprets the answer.

use super::connection::{Connection, Exchange};
use super::retries::parse_retry_after;
use super::signature::{INVALID_KEY, SigningKey, sign};
use crate::definition::webhook::Webhook;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::response::Parts as Head;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;
use quorate_broker::{ConnectError, LinkTerm};
use quorate_http_api::Received;
use quorate_types::Refusal;
use quorate_types::units::format_duration;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

const PRODUCT: &str = concat!("Quorate/", env!("CARGO_PKG_VERSION"));

/// The files of secrets are read again after this time, so that a rotation needs no restart.
const SECRETS_LIFETIME: Duration = Duration::from_secs(1);

/// The server of a webhook, with the secrets for it.
pub(super) struct Server<'a> {
    webhook: &'a Webhook,
    term: &'a LinkTerm,
    secrets: Mutex<Secrets>,
}

struct Secrets {
    keys: Vec<SigningKey>,
    authorization: Option<String>,
    read_at: Instant,
}

/// The result of one request.
pub(super) enum Answer {
    Accepted,
    /// The server wants no more requests.
    Gone,
    Failed(Failure),
}

/// A request that has not delivered its message.
pub(super) struct Failure {
    /// Contains neither a secret nor a text that the server has chosen.
    pub(super) reason: String,
    /// The time before which the server does not want the message again.
    pub(super) retry_after: Duration,
    /// Whether that time applies to all messages.
    pub(super) is_rate_limit: bool,
    pub(super) culprit: Culprit,
}

/// The probable cause of a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Culprit {
    Server,
    Message,
    /// For example a timeout, or the status 500.
    Either,
}

#[derive(Debug, Error)]
enum SendError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the server has sent no valid response: {0}")]
    Http(#[from] hyper::Error),
}

impl Secrets {
    async fn read(webhook: &Webhook, term: &LinkTerm) -> Result<Self, Refusal> {
        let mut keys = Vec::new();
        for key in &webhook.keys {
            let text = term.secret(key).await.map_err(Refusal::invalid)?;
            keys.push(SigningKey::parse(&text).ok_or_else(|| Refusal::invalid(INVALID_KEY))?);
        }

        let mut authorization = None;
        if let Some(login) = &webhook.url.login {
            let password = term.secret(&login.password).await.map_err(Refusal::invalid)?;
            authorization = Some(format!("Basic {}", STANDARD.encode(format!("{}:{password}", login.user))));
        }
        Ok(Self { keys, authorization, read_at: Instant::now() })
    }
}

impl<'a> Server<'a> {
    /// Reads the secrets that are files.
    pub(super) async fn new(webhook: &'a Webhook, term: &'a LinkTerm) -> Result<Self, Refusal> {
        Ok(Self { webhook, term, secrets: Secrets::read(webhook, term).await?.into() })
    }

    /// Posts a message with the header `webhook-id: id`. Uses the connection in `idle`, and leaves one there that can be used again.
    ///
    /// # Errors
    /// Nothing was sent, because of the settings of the node. The message has not failed.
    pub(super) async fn post(
        &self,
        id: &str,
        message: &Received,
        idle: &mut Option<Connection>,
    ) -> Result<Answer, Refusal> {
        let mut secrets = self.secrets.lock().await;
        if secrets.read_at.elapsed() >= SECRETS_LIFETIME {
            *secrets = Secrets::read(self.webhook, self.term).await?;
        }
        let request = self.request(id, message, &secrets).map_err(Refusal::invalid)?;
        drop(secrets);

        let time_limit = self.webhook.timeout;

        let exchange = match timeout(time_limit, self.send(request, idle.take())).await {
            Ok(Ok(exchange)) => exchange,
            Ok(Err(error @ (SendError::Http(_) | SendError::Connect(ConnectError::Failed(..))))) => {
                let culprit =
                    if matches!(error, SendError::Http(_)) { Culprit::Either } else { Culprit::Server };
                return Ok(Answer::Failed(Failure::new(error.to_string(), culprit)));
            }
            Ok(Err(error)) => return Err(Refusal::invalid(error)),
            Err(_) => {
                let reason = format!("the server has not answered within {}", format_duration(time_limit));
                return Ok(Answer::Failed(Failure::new(reason, Culprit::Either)));
            }
        };

        let (head, connection) = exchange.finish().await;
        *idle = connection;
        Ok(self.interpret(&head))
    }

    fn request(&self, id: &str, message: &Received, secrets: &Secrets) -> http::Result<Request<Full<Bytes>>> {
        let url = &self.webhook.url;
        let timestamp_s = self.term.now().get() / 1_000;

        let mut builder = Request::post(url.path.clone())
            .header(HOST, &url.host)
            .header(USER_AGENT, PRODUCT)
            .header(CONTENT_LENGTH, message.payload.len())
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp_s);
        if !secrets.keys.is_empty() {
            builder =
                builder.header("webhook-signature", sign(&secrets.keys, id, timestamp_s, &message.payload));
        }
        if let Some(authorization) = &secrets.authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }

        let mut request = builder.body(Full::new(message.payload.clone()))?;
        let headers = request.headers_mut();
        headers.extend(message.http_headers());
        headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/octet-stream"));
        Ok(request)
    }

    async fn send(
        &self,
        request: Request<Full<Bytes>>,
        idle: Option<Connection>,
    ) -> Result<Exchange, SendError> {
        // A server may close an idle connection at any time, which is no failure of the message.
        if let Some(connection) = idle
            && let Ok(exchange) = connection.send(request.clone()).await
        {
            return Ok(exchange);
        }

        let url = &self.webhook.url;
        let socket = self.term.connect(&url.endpoint, url.tls.as_ref()).await?;
        Ok(Connection::new(socket).await?.send(request).await?)
    }

    /// A redirect is a failure, because it could send the message to a server that its owner has not chosen.
    fn interpret(&self, head: &Head) -> Answer {
        if head.status.is_success() {
            return Answer::Accepted;
        }
        if head.status == StatusCode::GONE {
            return Answer::Gone;
        }

        let retry_after = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        Answer::Failed(Failure {
            reason: format!("the server has answered with the status {}", head.status.as_u16()),
            retry_after: retry_after
                .and_then(|text| parse_retry_after(text, self.term.now()))
                .unwrap_or_default(),
            is_rate_limit: head.status == StatusCode::TOO_MANY_REQUESTS,
            culprit: match head.status.as_u16() {
                401 | 429 | 503 => Culprit::Server,
                400 | 413 | 415 | 422 => Culprit::Message,
                _ => Culprit::Either,
            },
        })
    }
}

impl Failure {
    fn new(reason: String, culprit: Culprit) -> Self {
        Self { reason, retry_after: Duration::ZERO, is_rate_limit: false, culprit }
    }
}
