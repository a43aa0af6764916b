//! Why a page or an action failed.

use axum::http::StatusCode;
use quorate_client::{CallError, Kind, PublishError, Reason, Refusal};
use thiserror::Error;

/// Why a page could not be shown, or a change was not made.
#[derive(Debug, Error)]
pub(crate) enum Failure {
    /// The node or the dashboard refused the request.
    #[error("{}", .0.message)]
    Refused(Refusal),
    /// The cluster did not answer in time. A change may or may not have been made.
    #[error("the cluster did not answer in time ({0})")]
    TimedOut(String),
    /// The virtual host cannot answer, because its group has no leader.
    #[error("its group has no leader")]
    NoLeader,
    /// The node that serves the page is drained, or is a standby.
    #[error("this node is drained or a standby, so it cannot read messages or make changes")]
    OutOfService,
    /// An action was submitted before its confirmation was shown.
    #[error("the action needs a confirmation")]
    Unconfirmed,
    /// The action would affect more than its confirmation has shown.
    #[error(
        "nothing was changed, because this now affects more than you have confirmed. Check the new numbers"
    )]
    Grown,
    /// Messages that a purge or a move has not counted may have become ready.
    #[error(
        "nothing was changed, because messages that were not counted may be waiting now. Check the new number"
    )]
    Returned,
    /// The object of the action is not as its confirmation has shown it.
    #[error("nothing was changed, because somebody has changed this since you opened it. Check it again")]
    Changed,
    #[error(
        "nothing was changed, because the form was open for more than an hour. Check it, and submit it again"
    )]
    Expired,
    #[error(
        "nothing was changed, because the form exceeds its limit of 256 KiB, in which most characters other than letters and digits \
         count three times. To publish a large message, use `quorate publish --file`"
    )]
    TooLarge,
    #[error("the page could not be rendered: {0}")]
    Template(#[from] askama::Error),
}

impl Failure {
    /// A mistake in a URL or a form.
    pub(crate) fn invalid(text: impl std::fmt::Display) -> Self {
        Self::Refused(Refusal::invalid(text.to_string()))
    }

    pub(crate) fn reason(&self) -> Option<Reason> {
        if let Self::Refused(refusal) = self { Some(refusal.reason) } else { None }
    }

    /// Whether the action may have taken effect all the same.
    pub(crate) fn is_uncertain(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.is_retryable(),
            _ => matches!(self, Self::TimedOut(_)),
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Refused(refusal) => match refusal.reason {
                Reason::PermissionDenied | Reason::Unauthenticated => StatusCode::FORBIDDEN,
                Reason::OffsetOutOfRange => StatusCode::NOT_FOUND,
                reason if reason.code().ends_with("_NOT_FOUND") => StatusCode::NOT_FOUND,
                reason if reason.kind() == Kind::Refused => StatusCode::UNPROCESSABLE_ENTITY,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            },
            Self::TimedOut(_) | Self::NoLeader | Self::OutOfService => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unconfirmed => StatusCode::OK,
            Self::Grown | Self::Returned | Self::Changed | Self::Expired => StatusCode::CONFLICT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Template(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            // Messages have arrived since a dry run found none to delete.
            CallError::Refused(refusal) if refusal.reason == Reason::WouldDeleteMessages => Self::Unconfirmed,
            CallError::Refused(refusal) => Self::Refused(refusal),
            CallError::TimedOut { last, .. } => Self::TimedOut(last.message),
        }
    }
}

impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Refused(refusal) => Self::Refused(refusal),
            error => Self::TimedOut(error.to_string()),
        }
    }
}
