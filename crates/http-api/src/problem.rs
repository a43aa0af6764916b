//! The responses of the API. Errors are problem details (RFC 9457) with Quorate's reason code.

use axum::http::StatusCode;
use axum::http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use quorate_types::{Reason, Refusal};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// The longest explanation. It may quote the request.
const DETAIL_BYTES_MAX: usize = 2 << 10;

/// The result of a handler.
pub(crate) type Reply = Result<Response, Problem>;

/// Why a request has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    UnknownPath,
    WrongMethod {
        allowed: &'static str,
    },
    Refused {
        refusal: Refusal,
        /// The time until a rate quota allows the request.
        retry_after: Option<Duration>,
    },
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::Refused { refusal, retry_after: None }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        match self {
            Self::UnknownPath => details(
                StatusCode::NOT_FOUND,
                &Refusal::invalid("the API has no such path: see /v1/openapi.json"),
            ),
            Self::WrongMethod { allowed } => {
                let refusal = Refusal::invalid(format_args!("this path allows only {allowed}"));
                ([(ALLOW, allowed)], details(StatusCode::METHOD_NOT_ALLOWED, &refusal)).into_response()
            }
            Self::Refused { refusal, retry_after } => {
                let status = status_of(&refusal);
                let challenge = (status == StatusCode::UNAUTHORIZED)
                    .then_some([(WWW_AUTHENTICATE, "Basic realm=\"Quorate\"")]);

                // Rounded up, so that the client does not retry too early.
                let wait_s = retry_after.unwrap_or_default().as_secs().saturating_add(1);
                let may_retry =
                    matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
                let retry = may_retry.then(|| [(RETRY_AFTER, wait_s.to_string())]);

                (challenge, retry, details(status, &refusal)).into_response()
            }
        }
    }
}

pub(crate) fn ok(json: &Json) -> Response {
    ([(CONTENT_TYPE, "application/json")], format!("{json}\n")).into_response()
}

/// A request that fails with a status below 500 has had no effect.
fn status_of(refusal: &Refusal) -> StatusCode {
    match refusal.reason {
        Reason::InvalidArgument => StatusCode::BAD_REQUEST,
        Reason::Unauthenticated => StatusCode::UNAUTHORIZED,
        Reason::PermissionDenied => StatusCode::FORBIDDEN,
        Reason::VhostNotFound | Reason::TopicNotFound | Reason::QueueNotFound => StatusCode::NOT_FOUND,
        Reason::MessageTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Reason::QuotaExceeded | Reason::BacklogFull => StatusCode::TOO_MANY_REQUESTS,
        // The node has lost the consumer of a pull.
        Reason::ConsumerNotFound => StatusCode::SERVICE_UNAVAILABLE,
        _ if refusal.is_final() => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn details(status: StatusCode, Refusal { reason, message }: &Refusal) -> Response {
    let json = json!({
        "status": status.as_u16(),
        "title": status.canonical_reason(),
        "reason": reason.code(),
        "detail": &message[..message.floor_char_boundary(DETAIL_BYTES_MAX)],
    });

    (status, [(CONTENT_TYPE, "application/problem+json")], format!("{json}\n")).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_is_never_reported_as_an_error_of_the_client() {
        for reason in [Reason::NoQuorum, Reason::Unavailable, Reason::Duplicate, Reason::SessionNotFound] {
            let response = Problem::from(Refusal::new(reason, "")).into_response();

            assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(response.headers()[RETRY_AFTER], "1");
        }
    }
}
