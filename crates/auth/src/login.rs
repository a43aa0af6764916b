//! A login with credentials that are not in an HTTP header. The dashboard keeps it in a session, so it can outlive its connection.

use super::Requirement::UseManagementApi;
use super::access::AccessControl;
use super::caller::{Caller, unauthenticated};

use quorate_types::Refusal;
use quorate_wire::ConnectionInfo;
use std::fmt;
use std::net::SocketAddr;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Extensions, HeaderMap, HeaderValue};

/// The credentials of a client. While authentication is off, all credentials are accepted and give all permissions.
#[derive(Clone, Copy)]
pub enum LoginCredentials<'a> {
    /// A user's name and password.
    Password {
        /// The user's name.
        user: &'a str,
        /// The user's password.
        password: &'a str,
    },
    /// A signed token (JWT).
    Token(&'a str),
    /// The client certificate of the connection. A failure is not written to the audit log.
    Connection,
}

impl<'a> LoginCredentials<'a> {
    /// The credentials of a protocol that has no field for a token. A password with the form of a JWT is a token: it has three
    /// parts, of which the first is a JSON object in Base64.
    pub fn password_or_token(user: &'a str, password: &'a str) -> Self {
        if password.starts_with("eyJ") && password.split('.').count() == 3 {
            Self::Token(password)
        } else {
            Self::Password { user, password }
        }
    }
}

/// The result of a successful login, for keeping in a session. Holds no password or token. Cheap to clone.
#[derive(Clone)]
pub struct Login(Caller);

impl Login {
    /// Checks the credentials as if they came with a gRPC call on `connection`. `access` is `None` if authentication is off.
    /// Outdated users are enough, because the dashboard must show an outage.
    ///
    /// # Errors
    /// As [`AccessControl::authenticate`].
    pub async fn new(
        access: Option<&AccessControl>,
        credentials: LoginCredentials<'_>,
        connection: &ConnectionInfo,
    ) -> Result<Self, Refusal> {
        let Some(access) = access else { return Ok(Self(Caller::Unrestricted)) };
        let mut headers = HeaderMap::new();
        let mut extensions = Extensions::new();
        extensions.insert(connection.clone());

        match credentials {
            LoginCredentials::Password { user, password } => {
                return access.log_in(user, password, &extensions).await.map(Self);
            }
            LoginCredentials::Token(token) => {
                let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
                headers.insert(AUTHORIZATION, header.map_err(|_| unauthenticated())?);
            }
            LoginCredentials::Connection => {}
        }
        access.identify(&headers, &extensions).await.map(Self)
    }

    /// The login in Base64. Anybody could forge this text, so it needs a signature.
    pub fn to_text(&self) -> String {
        self.0.to_header().and_then(|header| header.to_str().map(str::to_owned).ok()).unwrap_or_default()
    }

    /// Reads the text that another node has sent.
    pub fn from_text(access: &AccessControl, text: &str) -> Self {
        Self(access.caller_from_header(text.as_bytes()))
    }

    /// The user's name, or `None` if authentication is off.
    pub fn user(&self) -> Option<&str> {
        self.0.user()
    }

    /// The user with its permissions.
    pub fn caller(&self) -> &Caller {
        &self.0
    }

    /// Returns whether the login is still valid. A password login ends when the password changes or the user is
    /// deleted, a certificate login when the user is deleted, and a token login when the token expires or its key is removed.
    pub fn is_valid(&self) -> bool {
        let has_old_password = self.0.as_user().is_some_and(|user| user.access.has_old_password(user));

        !has_old_password && self.0.with_cache().check_authenticated().is_ok()
    }

    /// Whether the user may use the dashboard. As in RabbitMQ, the permissions of an application do not suffice: the user
    /// needs a tag for the management API. A role, which RabbitMQ's users do not have, also permits it.
    pub fn may_use_dashboard(&self) -> bool {
        let Some(identity) = self.0.as_user() else { return self.0.may(UseManagementApi) };
        let account = identity.access.account_of(identity);

        account.is_ok_and(|account| account.permits(UseManagementApi)) || !self.0.roles().is_empty()
    }

    /// The caller for requests from `remote`, which need not be the address that logged in.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the login is no longer valid.
    pub fn caller_at(&self, remote: SocketAddr) -> Result<Caller, Refusal> {
        if !self.is_valid() {
            return Err(unauthenticated());
        }

        let Caller::User(identity) = &self.0 else { return Ok(self.0.clone()) };
        Ok(identity.access.caller(identity.user.clone(), identity.proof.read().clone(), Some(remote)))
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user()).finish_non_exhaustive()
    }
}
