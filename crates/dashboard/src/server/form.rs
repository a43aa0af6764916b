//! Reads the form of a signed-in user, and checks its token.
//!
//! A token consists of an ID, which is new for each page, and a signature that ties it to its user. The signature keeps other sites from
//! submitting the form. The ID tells a repeated submission from a new form with the same input.

use super::user::{Rejection, User};
use crate::view::Params;
use axum::extract::Request;
use axum::http::StatusCode;
use futures::StreamExt;
use quorate_broker::{FormKey, Purpose};

/// The largest form. It leaves room for a test message of 64 KiB in percent-encoding. [`crate::visit::Failure::TooLarge`] names it.
const BYTES_MAX: usize = 256 << 10;
/// This much of a larger form is read and discarded, because a browser shows no answer until it has sent everything.
const DISCARDED_BYTES_MAX: usize = 64 << 20;

/// A form with a valid token.
pub(super) struct Form {
    pub(super) id: String,
    pub(super) key: FormKey,
    pub(super) body: Vec<u8>,
}

impl Form {
    /// Returns `None` if the form is too large.
    pub(super) async fn read(user: &User, request: Request) -> Result<Option<Self>, Rejection> {
        let Some(body) = read_body(request).await? else { return Ok(None) };

        let fields = Params::default().append(&body);
        let (id, signature) = fields.get("token").split_once('.').unwrap_or_default();
        if !user.dashboard.sign_ins.verify(Purpose::Form, &signed_text(user, id), signature) {
            let text = "the form is out of date, so nothing was changed: go back and reload it";
            return Err(Rejection::Other(StatusCode::FORBIDDEN, text.to_owned()));
        }

        Ok(Some(Self { id: id.to_owned(), key: FormKey::new(&user.uri.to_string(), &body), body }))
    }
}

/// The token for the forms of one page.
pub(super) fn new_token(user: &User) -> String {
    let sign_ins = &user.dashboard.sign_ins;
    let id = sign_ins.new_form_id();

    format!("{id}.{}", sign_ins.sign(Purpose::Form, &signed_text(user, &id)))
}

/// Ties a token to one session, or else to one user.
fn signed_text(user: &User, id: &str) -> String {
    match &user.session {
        Some(session) => format!("form {id:?} of session {session}"),
        None => format!("form {id:?} of user {}", user.name()),
    }
}

async fn read_body(request: Request) -> Result<Option<Vec<u8>>, Rejection> {
    let mut chunks = request.into_body().into_data_stream();
    let mut body = Vec::new();
    let mut length = 0;

    while length <= DISCARDED_BYTES_MAX
        && let Some(chunk) = chunks.next().await
    {
        let chunk = chunk.map_err(|error| Rejection::Other(StatusCode::BAD_REQUEST, error.to_string()))?;
        length += chunk.len();
        if length <= BYTES_MAX {
            body.extend_from_slice(&chunk);
        }
    }

    Ok((length <= BYTES_MAX).then_some(body))
}
