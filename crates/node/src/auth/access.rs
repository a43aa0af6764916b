//! A node's copy of the users and roles, and authentication against it.

use super::caller::{Caller, Known, Need, Proof, unauthenticated};
use super::credentials::Credentials;
use super::log_limit::LogLimit;
use super::password::Passwords;
use super::queues::Queues;
use super::token::TokenKeys;
use super::verified::{Fingerprint, LastLogin, Verified};
use super::view::View;
use futures::FutureExt;
use quorate_types::{Clock, Entropy, Reason, Refusal};
use quorate_wire::ConnectionInfo;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Extensions, HeaderMap, HeaderValue};

/// How long a login may wait for its password check. The node does not answer pings during the wait, and clients give up on a
/// connection after 10 s of silence.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The least time between two guesses of one user's password from one address: about as long as a hash takes.
const GUESS_INTERVAL: Duration = Duration::from_millis(25);

/// How often an open stream checks whether its token has expired.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Users and roles. Empty until the node has its replica of group 0. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Access(Arc<Inner>);

struct Inner {
    view: RwLock<Option<Arc<View>>>,
    /// Incremented whenever the view changes.
    revision: watch::Sender<u64>,
    passwords: Passwords,
    tokens: Option<TokenKeys>,
    verified: Verified,
    /// By source address and user name, so that guessing one user's password does not delay other users at the same address.
    logins: Queues<(Option<IpAddr>, String)>,
    failed_logins: LogLimit,
    clock: Arc<dyn Clock>,
}

/// An attempt to log in with a password or a token.
struct Login {
    fingerprint: Fingerprint,
    remote: Option<SocketAddr>,
    source: Option<IpAddr>,
}

impl Access {
    /// Accepts passwords, and tokens that are signed by one of `tokens`.
    pub(crate) fn new(tokens: Option<TokenKeys>, clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        Self(Arc::new(Inner {
            view: RwLock::new(None),
            revision: watch::Sender::new(0),
            passwords: Passwords::new(Arc::clone(&entropy)),
            tokens,
            verified: Verified::new(&*entropy),
            logins: Queues::new(),
            failed_logins: LogLimit::default(),
            clock,
        }))
    }

    /// The hasher for new passwords. It shares its limits with the checks of logins.
    pub(crate) fn passwords(&self) -> Passwords {
        self.0.passwords.clone()
    }

    /// Replaces the users and roles.
    pub(crate) fn set(&self, view: View) {
        *self.0.view.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(view));
        self.0.revision.send_modify(|revision| *revision += 1);
    }

    fn view(&self) -> Result<Arc<View>, Refusal> {
        let view = self.0.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        view.ok_or_else(|| {
            let text = "this node does not know the users yet: try again, or another node";
            Refusal::new(Reason::NotReady, text)
        })
    }

    /// Identifies a caller by the metadata `authorization`, or else by its certificate.
    ///
    /// `extensions` should hold the [`ConnectionInfo`] and the [`LastLogin`] of the caller's connection.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `NOT_READY` until this node has the users; `OVERLOADED` if the password check waited too long.
    pub(crate) async fn authenticate(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Caller, Refusal> {
        let view = self.view()?;
        let connection = extensions.get::<ConnectionInfo>();
        let remote = connection.map(|connection| connection.remote);
        let Some(header) = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes) else {
            let certified = connection.and_then(|connection| connection.certified.as_deref());
            let user = certified
                .into_iter()
                .flat_map(|names| names.all())
                .find(|name| view.users.contains_key(*name));
            return Ok(self.caller(user.ok_or_else(unauthenticated)?.to_owned(), Proof::Certificate, remote));
        };
        let source = connection.map(ConnectionInfo::source);
        let fingerprint = self.0.verified.fingerprint(header, source).ok_or_else(unauthenticated)?;
        let (login, last_login) = (Login { fingerprint, remote, source }, extensions.get::<LastLogin>());
        if last_login.and_then(LastLogin::get) == Some(fingerprint)
            && let Some((user, proof)) = self.cached(&view, &login)
        {
            return Ok(self.caller(user, proof, remote));
        }
        let (user, proof) = match Credentials::parse(header).ok_or_else(unauthenticated)? {
            Credentials::Password { user, password } => self.check_password(&login, user, password).await?,
            Credentials::Token(token) => match self.cached(&view, &login) {
                Some(cached) => cached,
                None => self.check_token(&login, &token)?,
            },
        };
        if let Some(last_login) = last_login {
            last_login.set(fingerprint);
        }
        Ok(self.caller(user, proof, remote))
    }

    fn cached(&self, view: &View, login: &Login) -> Option<(String, Proof)> {
        let cached = self.0.verified.get(&login.fingerprint);
        cached.filter(|(user, proof)| self.current_roles(view, user, proof).is_ok())
    }

    async fn check_password(
        &self,
        login: &Login,
        user: String,
        password: Vec<u8>,
    ) -> Result<(String, Proof), Refusal> {
        // Only the waiting has a deadline. If it covered the hash too, a long queue would compute hashes that no caller waits for.
        let deadline = Instant::now() + LOGIN_TIMEOUT;
        let overloaded = |_| {
            Refusal::new(
                Reason::Overloaded,
                "too many logins are waiting for their password check: try again in a moment",
            )
        };
        let turn = timeout_at(deadline, self.0.logins.turn((login.source, user.clone())))
            .await
            .map_err(overloaded)?;
        let view = self.view()?;
        if let Some(cached) = self.cached(&view, login) {
            return Ok(cached);
        }
        // A caller that gets no immediate answer knows that its password is not in the cache. It must not get the next guess sooner by
        // cancelling this one, so a timer holds the turn as well.
        let turn = Arc::new(turn);
        let timer_turn = Arc::clone(&turn);
        tokio::spawn(sleep(GUESS_INTERVAL).map(|()| drop(timer_turn)));

        let worker =
            timeout_at(deadline, self.0.passwords.worker(login.source)).await.map_err(overloaded)??;
        let hash = view.users.get(&user).and_then(|user| user.password.clone());
        if !worker.verify(password, hash.clone()).await? {
            return Err(self.refuse(login, Some(&user), &"wrong password or unknown user"));
        }
        let proof = Proof::Password(hash.ok_or_else(unauthenticated)?);
        self.0.verified.put(login.fingerprint, &user, &proof);
        Ok((user, proof))
    }

    fn check_token(&self, login: &Login, token: &str) -> Result<(String, Proof), Refusal> {
        let keys = self.0.tokens.as_ref().ok_or_else(unauthenticated)?;
        let claims = keys.verify(token, self.seconds()).map_err(|error| self.refuse(login, None, &error))?;
        let proof = Proof::Token { until: claims.until, roles: claims.roles.map(Into::into) };
        self.0.verified.put(login.fingerprint, &claims.user, &proof);
        Ok((claims.user, proof))
    }

    /// Writes a failed login to the audit log.
    fn refuse(&self, login: &Login, user: Option<&str>, error: &dyn Display) -> Refusal {
        if let Some(skipped) = self.0.failed_logins.allow() {
            let remote = login.remote.map(tracing::field::display);
            tracing::warn!(target: "audit", user, remote, %error, skipped, "login failed");
        }
        unauthenticated()
    }

    fn caller(&self, user: String, proof: Proof, remote: Option<SocketAddr>) -> Caller {
        Caller::Known(Arc::new(Known { user, remote, proof, access: self.clone() }))
    }

    fn seconds(&self) -> u64 {
        self.0.clock.now().get() / 1_000
    }

    fn has_expired(&self, proof: &Proof) -> bool {
        matches!(proof, Proof::Token { until, .. } if *until <= self.seconds())
    }

    /// The user's roles, or `UNAUTHENTICATED` if the proof is no longer valid.
    fn current_roles(&self, view: &View, user: &str, proof: &Proof) -> Result<Arc<[String]>, Refusal> {
        let of_user = || view.users.get(user).map(|user| Arc::clone(&user.roles)).ok_or_else(unauthenticated);
        match proof {
            Proof::Password(hash) => {
                let known = view.users.get(user).and_then(|user| user.password.as_ref());
                if known == Some(hash) { of_user() } else { Err(unauthenticated()) }
            }
            token @ Proof::Token { .. } if self.has_expired(token) => Err(unauthenticated()),
            Proof::Token { roles: Some(roles), .. } => Ok(Arc::clone(roles)),
            Proof::Token { roles: None, .. } => Ok(of_user().unwrap_or_else(|_| Arc::from([]))),
            Proof::Certificate => of_user(),
        }
    }

    pub(super) fn roles_of(&self, known: &Known) -> Result<Arc<[String]>, Refusal> {
        self.current_roles(&*self.view()?, &known.user, &known.proof)
    }

    pub(super) fn check(&self, known: &Known, need: Need<'_>) -> Result<(), Refusal> {
        let view = self.view()?;
        let roles = self.current_roles(&view, &known.user, &known.proof)?;
        if view.permits(&roles, need) {
            return Ok(());
        }
        let text =
            format!("user {} may not do this: it needs {need}, which none of its roles permits", known.user);
        Err(Refusal::new(Reason::PermissionDenied, text))
    }

    /// # Errors
    /// `UNAUTHENTICATED` if the token has expired.
    pub(super) fn check_time(&self, known: &Known) -> Result<(), Refusal> {
        if self.has_expired(&known.proof) { Err(unauthenticated()) } else { Ok(()) }
    }

    pub(super) fn revision(&self) -> u64 {
        *self.0.revision.borrow()
    }

    pub(super) async fn changed(&self, known: &Known, revision: u64) {
        let mut changes = self.0.revision.subscribe();
        let expired = async {
            match known.proof {
                Proof::Token { .. } => {
                    while !self.has_expired(&known.proof) {
                        sleep(EXPIRY_CHECK_INTERVAL).await;
                    }
                }
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = changes.wait_for(|now| *now != revision) => {}
            () = expired => {}
        }
    }
}
