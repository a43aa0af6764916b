//! The responses of the management API, with RabbitMQ's status codes.

use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_amqp::client::ClientError;
use quorate_types::{Reason, Refusal};
use serde_json::{Value as Json, json};
use std::fmt::Display;

/// The result of a handler.
pub(crate) type Reply = Result<Response, ApiError>;

/// Why a request has failed.
pub(crate) enum ApiError {
    NotFound,
    Refused(Refusal),
}

impl ApiError {
    pub(crate) fn invalid(text: impl Display) -> Self {
        Refusal::invalid(text).into()
    }

    pub(crate) fn denied(text: impl Into<String>) -> Self {
        Refusal::new(Reason::PermissionDenied, text).into()
    }

    /// The error for a feature of RabbitMQ that Quorate lacks.
    pub(crate) fn unsupported(feature: &str) -> Self {
        Self::invalid(format_args!("Quorate does not support {feature}"))
    }

    /// The error as the audit log records it.
    pub(crate) fn to_refusal(&self) -> Refusal {
        match self {
            Self::NotFound => Refusal::invalid("the object does not exist"),
            Self::Refused(refusal) => refusal.clone(),
        }
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        match refusal.reason {
            Reason::VhostNotFound
            | Reason::UserNotFound
            | Reason::ConnectionNotFound
            | Reason::LinkNotFound => Self::NotFound,
            _ => Self::Refused(refusal),
        }
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        match error.reason().map(|close| (close.code, &close.text)) {
            Some((404, _)) => Self::NotFound,
            Some((403 | 530, text)) => Self::denied(text),
            None | Some((320, _)) => Refusal::new(Reason::Unavailable, error.to_string()).into(),
            Some((_, text)) => Self::invalid(text),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Self::Refused(refusal) = self else {
            return with_status(
                StatusCode::NOT_FOUND,
                &json!({ "error": "Object Not Found", "reason": "Not Found" }),
            );
        };

        let (status, error) = match refusal.reason {
            Reason::Unauthenticated | Reason::PermissionDenied => {
                (StatusCode::UNAUTHORIZED, "not_authorized")
            }
            Reason::VhostProtected => (StatusCode::PRECONDITION_FAILED, "precondition_failed"),
            _ if refusal.is_retryable() => (StatusCode::SERVICE_UNAVAILABLE, "service_unavailable"),
            _ => (StatusCode::BAD_REQUEST, "bad_request"),
        };
        // Some monitoring tools send their password only for RabbitMQ's realm.
        let challenge = (refusal.reason == Reason::Unauthenticated)
            .then_some([(WWW_AUTHENTICATE, "Basic realm=\"RabbitMQ Management\"")]);

        (challenge, with_status(status, &json!({ "error": error, "reason": refusal.message })))
            .into_response()
    }
}

pub(crate) fn ok(json: &Json) -> Reply {
    Ok(with_status(StatusCode::OK, json))
}

pub(crate) fn no_content() -> Reply {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The response to a `PUT`.
pub(crate) fn stored(is_new: bool) -> Reply {
    if is_new { Ok(StatusCode::CREATED.into_response()) } else { no_content() }
}

pub(crate) fn with_status(status: StatusCode, json: &Json) -> Response {
    (status, json_text(json.to_string().into())).into_response()
}

pub(crate) fn json_text(text: Bytes) -> Response {
    ([(CONTENT_TYPE, "application/json")], text).into_response()
}
