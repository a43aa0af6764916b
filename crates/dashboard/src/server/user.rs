//! Identifies the user of a request, and turns pages into responses for that user.

use super::cookies::Cookies;
use super::form::new_token;
use super::{Dashboard, client};
use crate::pages::Page;
use crate::view::{Params, TOKEN_FIELD, Url};
use crate::visit::{Viewer, ViewerSample, Visit};
use axum::extract::FromRequestParts;
use axum::http::header::REFRESH;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{Html, IntoResponse, Redirect, Response};
use quorate_broker::{Login, LoginCredentials, WebConnection};
use quorate_client::stats::ClusterSample;
use quorate_client::{Client, Reason, Refusal};
use std::sync::Arc;
use std::time::Duration;

/// The user of a request. A handler that takes this argument runs only if the request has a session or a certificate, or
/// if authentication is off.
pub(super) struct User {
    pub(super) dashboard: Arc<Dashboard>,
    pub(super) cookies: Cookies,
    pub(super) uri: Uri,
    connection: WebConnection,
    login: Login,
    /// The cookie of the sign-in. `None` if the user has a client certificate instead, or if authentication is off.
    pub(super) session: Option<String>,
}

/// Why a request is answered without its page.
pub(super) enum Rejection {
    /// The user must sign in, at this URL.
    SignedOut(Url),
    Other(StatusCode, String),
}

impl FromRequestParts<Arc<Dashboard>> for User {
    type Rejection = Rejection;

    async fn from_request_parts(request: &mut Parts, dashboard: &Arc<Dashboard>) -> Result<Self, Rejection> {
        let no_connection = || {
            Rejection::Other(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the request did not arrive on a node's port".to_owned(),
            )
        };
        let connection = request.extensions.get::<WebConnection>().cloned().ok_or_else(no_connection)?;
        let cookies = Cookies::of(&request.headers, connection.is_tls(), &dashboard.sign_ins);
        let next = if request.method == Method::GET { request.uri.to_string() } else { "/".to_owned() };
        let sign_in = sign_in_url(dashboard, &next);
        let reject = |refusal| Rejection::of(refusal, &sign_in);
        let signed_in = cookies.session.as_ref().and_then(|id| dashboard.sign_ins.check(id));
        let (login, session) = match signed_in {
            Some(login) => (login, cookies.session.clone()),
            None => (connection.log_in(LoginCredentials::Connection).await.map_err(reject)?, None),
        };
        if !login.may_use_dashboard() {
            return Err(Rejection::SignedOut(sign_in));
        }

        // Called for its side effect: the node now treats the connection as authenticated. The stricter limits
        // for anonymous connections must be lifted before the request's body is read.
        connection.services(&login).map_err(reject)?;
        Ok(Self {
            dashboard: Arc::clone(dashboard),
            cookies,
            uri: request.uri.clone(),
            connection,
            login,
            session,
        })
    }
}

impl User {
    /// Returns a client that calls the node as this user, and the user's current permissions.
    ///
    /// # Errors
    /// [`Rejection::SignedOut`] if the session has ended or the login is no longer valid, for example after a change of
    /// password. [`Rejection::Other`] if the node is at its connection limit or does not answer.
    pub(super) async fn identify(&self, timeout: Duration) -> Result<(Client, Viewer), Rejection> {
        // Read before the login is checked, because the node can catch up in between.
        let outdated_users = self.login.caller().check_users_are_current().err();

        let sign_in = sign_in_url(&self.dashboard, &self.uri.to_string());
        let has_ended = self.session.as_ref().is_some_and(|id| self.dashboard.sign_ins.check(id).is_none());
        if has_ended || !self.login.may_use_dashboard() {
            return Err(Rejection::SignedOut(sign_in));
        }
        let client = client(
            self.connection.services(&self.login).map_err(|refusal| Rejection::of(refusal, &sign_in))?,
            timeout,
        );
        if outdated_users.is_some() {
            let user = self.name().to_owned();
            return Ok((client, Viewer { user, outdated_users, ..Viewer::default() }));
        }

        let identity =
            client.who_am_i().await.map_err(|error| Rejection::of(error.refusal().clone(), &sign_in))?;
        Ok((client, Viewer::new(identity)))
    }

    /// The context for the page that the request names.
    pub(super) async fn visit(
        &self,
        sample: Arc<ClusterSample>,
        timeout: Duration,
    ) -> Result<Visit, Rejection> {
        let (client, viewer) = self.identify(timeout).await?;
        let url = self.dashboard.root.url(self.uri.path()).with_params(query_of(&self.uri));

        Ok(Visit::new(&client, viewer, self.view_of(sample), url))
    }

    /// Empty if authentication is off.
    pub(super) fn name(&self) -> &str {
        self.login.user().unwrap_or_default()
    }

    /// A sample as this user may see it.
    pub(super) fn view_of(&self, sample: Arc<ClusterSample>) -> Arc<ViewerSample> {
        Arc::new(ViewerSample::new(sample, self.login.caller()))
    }

    /// Renders a page, with the notice that the previous action has left.
    pub(super) fn respond(&self, visit: &Visit, page: &Page) -> Response {
        let html = page.to_html(
            visit,
            self.cookies.notice(&self.dashboard.sign_ins).as_ref(),
            self.session.is_some(),
        );
        let mut response = (page.status, Html(self.add_token(&html))).into_response();
        self.cookies.remove_notice(&mut response);

        if let Some(next) = &page.continues_at {
            response
                .headers_mut()
                .extend(HeaderValue::try_from(format!("0; url={next}")).map(|value| (REFRESH, value)));
        }
        response
    }

    /// Fills a new token into the forms of a page.
    pub(super) fn add_token(&self, html: &str) -> String {
        with_token(html, &new_token(self))
    }
}

/// `next` is the route and the query of the page to show afterwards.
fn sign_in_url(dashboard: &Dashboard, next: &str) -> Url {
    dashboard.root.url("/sign-in").with("next", if next == "/" { "" } else { next })
}

pub(super) fn with_token(html: &str, token: &str) -> String {
    html.replace(TOKEN_FIELD, &format!(r#"<input type="hidden" name="token" value="{token}">"#))
}

pub(super) fn query_of(uri: &Uri) -> Params {
    Params::default().append(uri.query().unwrap_or_default().as_bytes())
}

impl Rejection {
    fn of(refusal: Refusal, sign_in: &Url) -> Self {
        match refusal.reason {
            Reason::Unauthenticated => Self::SignedOut(sign_in.clone()),
            _ => Self::Other(StatusCode::SERVICE_UNAVAILABLE, refusal.message),
        }
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        match self {
            Self::SignedOut(url) => Redirect::to(&url.to_string()).into_response(),
            Self::Other(status, text) => (status, format!("Quorate: {text}.\n")).into_response(),
        }
    }
}
