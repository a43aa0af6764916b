//! Signs users in with a password or a token, and out again.

use super::Dashboard;
use super::cookies::Cookies;
use super::form::Form;
use super::user::{Rejection, User, query_of, with_token};
use crate::view::{Params, Root, Sentence, TOKEN_FIELD, Url, escape_invisible};
use askama::Template;
use axum::Extension;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{Html, IntoResponse, Redirect, Response};
use quorate_broker::{LoginCredentials, Purpose, WebConnection};
use quorate_client::Reason;
use std::sync::Arc;

/// The text that is signed to make the CSRF token of the sign-in form, whose user is not known yet.
const ANYBODY: &str = "anybody";

#[derive(Template)]
#[template(path = "sign_in.html")]
struct SignIn<'a> {
    root: &'a Root,
    action: Url,
    user: &'a str,
    error: Option<Sentence>,
}

pub(super) async fn show(State(dashboard): State<Arc<Dashboard>>, uri: Uri) -> Response {
    form(&dashboard, &uri, "", None).into_response()
}

pub(super) async fn submit(
    State(dashboard): State<Arc<Dashboard>>,
    Extension(connection): Extension<WebConnection>,
    (uri, headers): (Uri, HeaderMap),
    body: Bytes,
) -> Response {
    let params = Params::default().append(&body);
    let user = params.get("user").trim();
    let refuse = |status, error| (status, form(&dashboard, &uri, user, Some(error))).into_response();
    if !dashboard.sign_ins.verify(Purpose::Form, ANYBODY, params.get("token")) {
        return refuse(StatusCode::FORBIDDEN, "The form was out of date. Try again.".into());
    }
    let credentials = match params.find("bearer") {
        Some(token) => LoginCredentials::Token(token.trim()),
        None => LoginCredentials::Password { user, password: params.get("password") },
    };
    let login = match connection.log_in(credentials).await {
        Ok(login) if login.may_use_dashboard() => login,
        Ok(login) => {
            tracing::warn!(target: "audit", user = login.user(), remote = %connection.remote(), "denied the dashboard");
            let text = "This user may not use the dashboard. It needs a role, or a tag such as management.";
            return refuse(StatusCode::FORBIDDEN, text.into());
        }
        Err(refusal) if refusal.reason == Reason::Unauthenticated => {
            return refuse(
                StatusCode::FORBIDDEN,
                "The user, password or token is wrong, or has expired.".into(),
            );
        }
        Err(refusal) => {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, Sentence::from_message(&refusal.message));
        }
    };
    let cookies = Cookies::of(&headers, connection.is_tls(), &dashboard.sign_ins);

    let next = format!("{}{}", dashboard.root, local_path(query_of(&uri).get("next")));
    let mut response = Redirect::to(&next).into_response();
    // A login has no user if authentication is off, and then needs no session.
    if let Some(user) = login.user() {
        tracing::info!(target: "audit", user, remote = %connection.remote(), "signed in to the dashboard");
        match dashboard.sign_ins.begin(&login) {
            Ok(cookie) => cookies.set_session(&mut response, Some(cookie)),
            Err(refusal) => return refuse(StatusCode::FORBIDDEN, Sentence::from_message(&refusal.message)),
        }
    }
    response
}

pub(super) async fn sign_out(user: User, request: Request) -> Result<Response, Rejection> {
    let too_large = || Rejection::Other(StatusCode::PAYLOAD_TOO_LARGE, "the form is too large".to_owned());
    Form::read(&user, request).await?.ok_or_else(too_large)?;

    let ended = user.dashboard.sign_ins.end(user.session.as_deref().unwrap_or_default()).await;

    let mut response = if ended.is_ok() {
        Redirect::to(&user.dashboard.root.url("/sign-in").to_string()).into_response()
    } else {
        let text = "This browser is signed out, but the cluster has no majority. A copy of its cookie stays valid until the password changes, for at most 12 hours.";
        (StatusCode::SERVICE_UNAVAILABLE, form(&user.dashboard, &Uri::default(), "", Some(text.into())))
            .into_response()
    };
    user.cookies.set_session(&mut response, None);
    Ok(response)
}

fn form(dashboard: &Dashboard, uri: &Uri, user: &str, error: Option<Sentence>) -> Html<String> {
    let root = &dashboard.root;
    let page = SignIn { root, action: root.url("/sign-in").with_params(query_of(uri)), user, error };
    let html = escape_invisible(&page.render().unwrap_or_else(|error| error.to_string()));
    Html(with_token(&html, &dashboard.sign_ins.sign(Purpose::Form, ANYBODY)))
}

/// Returns `next` if it is a page of this dashboard, and otherwise the overview. A link must not send a user to another site.
fn local_path(next: &str) -> &str {
    let is_local = next.starts_with('/') && !next.starts_with("//") && !next.contains('\\');
    if is_local && next.bytes().all(|byte| byte.is_ascii_graphic()) { next } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_redirects_only_within_the_dashboard() {
        assert_eq!(local_path("/topic?name=a%2Fb"), "/topic?name=a%2Fb");
        for next in
            ["", "//evil.example", "/\\evil.example", "/\t/evil.example", "https://evil.example", "/\r\nx: y"]
        {
            assert_eq!(local_path(next), "/", "{next:?}");
        }
    }
}
