//! The checks that every API over HTTP applies to a request.

use crate::net::{Charge, Client};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::ORIGIN;
use bytes::Bytes;
use futures::StreamExt;
use quorate_types::{Reason, Refusal};
use std::time::Duration;
use tokio::time::timeout;

/// The longest pause in a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The complete body of a request.
pub struct RequestBody {
    /// The content.
    pub bytes: Bytes,
    /// Counts the content against the memory of its client.
    pub memory: Charge,
}

impl RequestBody {
    /// Reads the body that `client` sends.
    ///
    /// # Errors
    /// `MESSAGE_TOO_LARGE` above `bytes_max`; `INVALID_ARGUMENT` if the body is malformed, or pauses for 30 s.
    pub async fn read(body: Body, bytes_max: usize, client: &Client) -> Result<Self, Refusal> {
        let mut chunks = body.into_data_stream();
        let mut bytes = Vec::new();
        let mut memory = client.admission.charge(0);

        while let Some(chunk) = timeout(BODY_TIMEOUT, chunks.next())
            .await
            .map_err(|_| Refusal::invalid("the body did not arrive in time"))?
        {
            let chunk = chunk.map_err(Refusal::invalid)?;
            if bytes.len() + chunk.len() > bytes_max {
                let text = format!("the body has more than {bytes_max} bytes: make it smaller, or split it");
                return Err(Refusal::new(Reason::MessageTooLarge, text));
            }

            bytes.extend_from_slice(&chunk);
            memory.set(bytes.capacity());
        }

        Ok(Self { bytes: bytes.into(), memory })
    }
}

/// Whether a browser has sent a request for a web page. An API must refuse it, because a browser adds remembered passwords and client
/// certificates to the requests of any page. Tools send neither header.
pub fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
}
