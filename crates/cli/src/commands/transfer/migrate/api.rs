//! A client for RabbitMQ's management API. Each request has a time limit, and each response a size limit.

use super::address::{ApiAddress, Login};
use crate::output::failure::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_client::syntax::format_duration;
use quorate_node::{ExternalTls, decode_json_value};
use serde_json::Value as Json;
use std::error::Error;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Enough for the definitions of all virtual hosts of a large cluster.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The most characters that are shown of the reason for a refusal.
const REASON_CHARS_MAX: usize = 200;

type ExchangeError = Box<dyn Error + Send + Sync>;

pub(super) struct Api {
    address: ApiAddress,
    tls: Option<ExternalTls>,
    authorization: String,
    timeout: Duration,
}

impl Api {
    pub(super) fn new(
        address: ApiAddress,
        tls: Option<ExternalTls>,
        login: &Login,
        timeout: Duration,
    ) -> Self {
        let credentials = format!("{}:{}", login.user, login.password.as_deref().unwrap_or_default());

        Self { address, tls, authorization: format!("Basic {}", STANDARD.encode(credentials)), timeout }
    }

    /// `path` follows `/api/`, and is already encoded.
    pub(super) async fn get(&self, path: &str) -> Result<Json, Failure> {
        let body = self.request(Method::GET, path, Bytes::new()).await?;

        decode_json_value(&body).map_err(|refusal| self.refused(&Method::GET, path, &refusal.message))
    }

    pub(super) async fn list(&self, path: &str) -> Result<Vec<Json>, Failure> {
        match self.get(path).await? {
            Json::Array(items) => Ok(items),
            _ => Err(self.refused(&Method::GET, path, "the response is not a list")),
        }
    }

    pub(super) async fn post(&self, path: &str, object: &Json) -> Result<Json, Failure> {
        let body = self.request(Method::POST, path, object.to_string().into()).await?;

        decode_json_value(&body).map_err(|refusal| self.refused(&Method::POST, path, &refusal.message))
    }

    pub(super) async fn put(&self, path: &str, object: &Json) -> Result<(), Failure> {
        self.request(Method::PUT, path, object.to_string().into()).await.map(drop)
    }

    /// Succeeds if the object does not exist.
    pub(super) async fn delete(&self, path: &str) -> Result<(), Failure> {
        self.request(Method::DELETE, path, Bytes::new()).await.map(drop)
    }

    /// Follows no redirect, which would send the password to another server.
    async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, Failure> {
        let request = Request::builder()
            .method(method.clone())
            .uri(format!("{}/api/{path}", self.address.prefix))
            .header(HOST, self.address.host_and_port())
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(|error| self.refused(&method, path, &error.to_string()))?;

        let refused = |why: &str| self.refused(&method, path, why);
        let unavailable = |why: &str| Failure::SourceUnavailable(self.describe(&method, path, why));
        let (status, body) = match timeout(self.timeout, self.send(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if error.is::<LengthLimitError>() => {
                return Err(refused(&format!(
                    "the response is larger than {} MiB",
                    RESPONSE_BYTES_MAX >> 20
                )));
            }
            Ok(Err(error)) => return Err(unavailable(&error.to_string())),
            Err(_) => {
                let limit = format_duration(self.timeout);
                return Err(unavailable(&format!("no complete response within {limit}; raise --timeout")));
            }
        };

        match status {
            _ if status.is_success() => Ok(body),
            StatusCode::NOT_FOUND if method == Method::DELETE => Ok(body),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(refused(&format!(
                "{status}; check the password, and that the user has the tag administrator"
            ))),
            StatusCode::BAD_REQUEST => Err(refused(&format!("{status}: {:?}", reason_of(&body)))),
            StatusCode::TOO_MANY_REQUESTS => Err(unavailable(&status.to_string())),
            _ if status.is_server_error() => Err(unavailable(&status.to_string())),
            _ => Err(refused(&format!("{status}; check that this is the address of the management API"))),
        }
    }

    async fn send(&self, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes), ExchangeError> {
        let host = self.address.bare_host();
        let socket = TcpStream::connect((host, self.address.port)).await?;

        match &self.tls {
            Some(tls) => exchange(tls.connect(Box::pin(socket), host).await?, request).await,
            None => exchange(socket, request).await,
        }
    }

    fn refused(&self, method: &Method, path: &str, why: &str) -> Failure {
        Failure::SourceRefused(self.describe(method, path, why))
    }

    fn describe(&self, method: &Method, path: &str, why: &str) -> String {
        let path = path.split('?').next().unwrap_or_default();

        format!("{method} /api/{path} failed on RabbitMQ at {}: {why}", self.address.host_and_port())
    }
}

async fn exchange(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), ExchangeError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;

    // The connection ends when `sender` is dropped, and reports its errors through the response.
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let mut body = Limited::new(body, RESPONSE_BYTES_MAX);

        // `collect` would keep each chunk, which costs far more than its bytes if the chunks are tiny.
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok::<_, ExchangeError>((head.status, Bytes::from(bytes)))
    };

    futures::future::join(response, connection).await.0
}

fn reason_of(body: &[u8]) -> String {
    let error = decode_json_value(body).unwrap_or_default();

    error["reason"].as_str().unwrap_or_default().chars().take(REASON_CHARS_MAX).collect()
}
