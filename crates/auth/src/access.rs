//! Authenticates callers against the *view*: this node's in-memory copy of the users and roles.
//!
//! A login yields a [`Proof`], which records how the user authenticated. Each permission check compares the proof with
//! the current view, so a changed role or a deleted user takes effect without a new login.
//!
//! A node that restarts without a majority has only an *outdated* view, which may contain a deleted user or an old password. A login
//! then has no permission, and gets only the status of the cluster.

use super::account::Account;
use super::caller::{AuthenticatedUser, Caller, Proof, Requirement, unauthenticated};
use super::credential_cache::{Fingerprints, LastLogin, Recent};
use super::credentials::{self, Credentials};
use super::expressions::Expressions;
use super::password::Passwords;
use super::password_logins::{Attempt, PasswordLogins};
use super::renewal::RenewableCalls;
use super::token::{KeyFingerprint, TokenKeys};
use super::view::{AccessView, ViewChanges};
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use quorate_machine::{MqttUser, System, UserRecord};
use quorate_types::mqtt::ClientId;
use quorate_types::{Clock, Entropy, Reason, Refusal, RoleName, USER_BYTES_MAX};
use quorate_wire::{ConnectionInfo, LogLimit};
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Extensions, HeaderMap, HeaderValue};

/// An open stream compares its token's expiry with the wall clock at least this often, because that clock can jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Users share this many counters of changes. The creation of one user then makes few connections check their permissions again.
const USER_REVISIONS: usize = 256;

/// The only gRPC method that accepts a login while the view is outdated.
const STATUS_PATH: &str = "/quorate.v1.Cluster/Status";

/// Authenticates callers and checks their permissions. Refuses all of them until the node has its replica of group 0,
/// which stores the users and roles. Cheap to clone.
#[derive(Clone)]
pub struct AccessControl(Arc<Inner>);

struct Inner {
    view: RwLock<Option<AccessView>>,
    /// Incremented whenever the roles or the token keys change.
    revision: watch::Sender<u64>,
    /// Each is incremented whenever one of its users changes.
    user_revisions: Vec<watch::Sender<u64>>,
    expressions: Expressions,
    password_logins: PasswordLogins,
    tokens: Option<TokenKeys>,
    renewable_calls: RenewableCalls,
    fingerprints: Fingerprints,
    /// The users and claims of verified tokens. Each call still checks the expiry, and that the signing key exists.
    verified_tokens: Recent<(String, Proof)>,
    failed_logins: LogLimit,
    clock: Arc<dyn Clock>,
}

impl AccessControl {
    /// Accepts passwords, and tokens that are signed by one of `tokens`.
    pub fn new(tokens: Option<TokenKeys>, clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        Self(Arc::new(Inner {
            view: RwLock::new(None),
            revision: watch::Sender::new(0),
            user_revisions: (0..USER_REVISIONS).map(|_| watch::Sender::new(0)).collect(),
            expressions: Expressions::default(),
            password_logins: PasswordLogins::new(Arc::clone(&entropy)),
            tokens,
            fingerprints: Fingerprints::new(&*entropy),
            verified_tokens: Recent::default(),
            renewable_calls: RenewableCalls::default(),
            failed_logins: LogLimit::default(),
            clock,
        }))
    }

    /// The hasher for new passwords. It shares its concurrency limit with the password checks of logins.
    pub fn passwords(&self) -> Passwords {
        self.0.password_logins.passwords.clone()
    }

    /// Compares the view with the state of group 0.
    pub fn changes_to(&self, system: &System) -> ViewChanges {
        self.0.view.read().as_ref().unwrap_or(&AccessView::default()).changes_to(system)
    }

    /// Changes the view, and wakes the callers that the changes may concern.
    pub fn update(&self, changes: &ViewChanges) {
        // The lock makes a check that sees the new view also see the new revisions.
        let mut view = self.0.view.write();
        view.get_or_insert_default().apply(changes);

        if changes.roles.is_some() {
            self.0.revision.send_modify(|revision| *revision += 1);
        }
        for name in changes.user_names() {
            self.0.user_revisions[revision_index(name.as_str())].send_modify(|revision| *revision += 1);
        }
    }

    /// Whether this node has loaded the current users, and so can check credentials and permissions.
    pub fn is_ready(&self) -> bool {
        self.0.view.read().as_ref().is_some_and(|view| !view.is_outdated)
    }

    /// Whether this node has only the users from before its restart.
    pub fn is_outdated(&self) -> bool {
        self.0.view.read().as_ref().is_some_and(|view| view.is_outdated)
    }

    /// # Errors
    /// `NOT_READY` until this node [is ready](Self::is_ready).
    pub fn check_ready(&self) -> Result<(), Refusal> {
        if !self.view()?.is_outdated {
            return Ok(());
        }

        let text = "this node has not caught up with a majority since its start, so its users may be outdated, and it shows only the status: retry, or use another node. `quorate backup --from-replica` works with --as-node";
        Err(Refusal::new(Reason::NotReady, text))
    }

    /// Follows the changes of the token keys, so that the removal of a key ends the streams that it has signed in.
    pub async fn follow_token_keys(self) {
        if let Some(keys) = &self.0.tokens {
            keys.follow_file(|| self.0.revision.send_modify(|revision| *revision += 1)).await;
        }
    }

    pub(super) fn renewable_calls(&self) -> &RenewableCalls {
        &self.0.renewable_calls
    }

    fn view(&self) -> Result<MappedRwLockReadGuard<'_, AccessView>, Refusal> {
        RwLockReadGuard::try_map(self.0.view.read(), Option::as_ref).map_err(|_| {
            let text = "this node has not loaded the users yet, or the first user does not exist yet: retry, or use another node. A halted node answers only with --as-node";
            Refusal::new(Reason::NotReady, text)
        })
    }

    /// Identifies a caller by the metadata `authorization`, or else by its certificate.
    ///
    /// `extensions` should hold the [`ConnectionInfo`] and the [`LastLogin`] of the caller's connection.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `NOT_READY` until this node has the current users; `OVERLOADED` if the password check waited too long.
    pub async fn authenticate(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Caller, Refusal> {
        self.check_ready()?;
        self.identify(headers, extensions).await
    }

    /// Like [`Self::authenticate`], for a call of the gRPC method `path`. The status needs only the outdated users.
    ///
    /// # Errors
    /// As [`Self::authenticate`].
    pub async fn authenticate_call(
        &self,
        path: &str,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Caller, Refusal> {
        if path != STATUS_PATH {
            self.check_ready()?;
        }
        self.identify(headers, extensions).await
    }

    /// Like [`Self::authenticate`], also with outdated users.
    pub(super) async fn identify(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Caller, Refusal> {
        drop(self.view()?);
        let connection = extensions.get::<ConnectionInfo>();
        let remote = connection.map(|connection| connection.remote);
        let Some(header) = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes) else {
            let certified = connection.and_then(|connection| connection.certified.as_deref());
            let mut names = certified.into_iter().flat_map(|names| names.user_names());
            let user = names.find(|name| self.user(name).is_some());
            return Ok(self.caller(user.ok_or_else(unauthenticated)?.to_owned(), Proof::Certificate, remote));
        };
        let Some(credentials) = Credentials::parse(header) else {
            let problem = if header.len() > credentials::BYTES_MAX { "too long" } else { "malformed" };
            return Err(self.refuse(
                remote,
                None,
                &format!("the credentials are {problem} ({} bytes)", header.len()),
            ));
        };
        let (user, proof) = match credentials {
            Credentials::Password { user, password } => {
                let proof = self.check_password(&user, &password, extensions).await?;
                (user, proof)
            }
            Credentials::Token(token) => self.check_token(&token, remote)?,
        };
        Ok(self.caller(user, proof, remote))
    }

    /// Checks a user's password. Unlike in an HTTP header, the name may contain a colon.
    pub(super) async fn log_in(
        &self,
        user: &str,
        password: &str,
        extensions: &Extensions,
    ) -> Result<Caller, Refusal> {
        drop(self.view()?);
        let remote = extensions.get::<ConnectionInfo>().map(|connection| connection.remote);
        if user.len() > USER_BYTES_MAX || password.len() > credentials::BYTES_MAX {
            return Err(self.refuse(remote, None, &"the credentials are too long"));
        }

        let proof = self.check_password(user, password.as_bytes(), extensions).await?;
        Ok(self.caller(user.to_owned(), proof, remote))
    }

    async fn check_password(
        &self,
        user: &str,
        password: &[u8],
        extensions: &Extensions,
    ) -> Result<Proof, Refusal> {
        let connection = extensions.get::<ConnectionInfo>();
        let last_login = extensions.get::<LastLogin>();
        let account = self.user(user);
        let hash = account.as_ref().and_then(|account| account.password.as_ref());

        let attempt = Attempt { user, password, hash, source: connection.map(ConnectionInfo::source) };
        let fingerprint = self.0.password_logins.fingerprint(&attempt);
        let is_right = last_login.and_then(LastLogin::get) == Some(fingerprint)
            || self.0.password_logins.check(&attempt).await?;

        let Some(account) = account.filter(|_| is_right) else {
            let remote = connection.map(|connection| connection.remote);
            return Err(self.refuse(remote, Some(user), &"wrong password or unknown user"));
        };
        if let Some(last_login) = last_login {
            last_login.set(fingerprint);
        }
        Ok(Proof::Password(account.password_epoch))
    }

    fn check_token(&self, token: &str, remote: Option<SocketAddr>) -> Result<(String, Proof), Refusal> {
        let fingerprint = self.0.fingerprints.of(&[token.as_bytes()]);
        if let Some((user, proof)) = self.0.verified_tokens.get(&fingerprint)
            && self.account(&user, None, &proof).is_ok()
        {
            return Ok((user, proof));
        }

        let Some(keys) = &self.0.tokens else {
            return Err(self.refuse(
                remote,
                None,
                &"no token is accepted, because auth.jwks_file is not set",
            ));
        };

        let claims =
            keys.verify(token, self.now_seconds()).map_err(|error| self.refuse(remote, None, &error))?;
        let proof = Proof::Token {
            until: claims.expires_at,
            roles: claims.roles.map(Into::into),
            signed_by: claims.signed_by,
        };
        self.0.verified_tokens.insert(fingerprint, (claims.user.clone(), proof.clone()));
        Ok((claims.user, proof))
    }

    /// Writes a failed login to the audit log, at a limited rate, and returns the refusal for the client.
    fn refuse(&self, remote: Option<SocketAddr>, user: Option<&str>, error: &dyn Display) -> Refusal {
        self.log_failed_login(remote, user, error);
        unauthenticated()
    }

    /// Writes a failed login to the audit log, at a limited rate.
    pub fn log_failed_login(&self, remote: Option<SocketAddr>, user: Option<&str>, error: &dyn Display) {
        if let Some(skipped) = self.0.failed_logins.allow() {
            let remote = remote.map(tracing::field::display);
            tracing::warn!(target: "audit", user, remote, %error, skipped, "login failed");
        }
    }

    /// A caller that has the current permissions of a stored user, whatever happens to its password.
    pub fn stored_user(&self, user: &quorate_types::UserName) -> Caller {
        self.caller(user.to_string(), Proof::Certificate, None)
    }

    /// A caller that has the current permissions of an MQTT client, which may have left.
    pub fn device(&self, user: &MqttUser, client_id: &ClientId) -> Caller {
        let proof =
            user.roles.as_deref().map_or(Proof::Certificate, |roles| Proof::FormerToken(roles.into()));
        self.caller_with_client_id(user.name.clone(), proof, None, Some(client_id.to_string()))
    }

    /// Whether the caller has exactly the permissions of a stored user. A token can name fewer roles than its user has.
    pub fn is_stored_user(&self, caller: &Caller) -> bool {
        caller
            .as_user()
            .is_some_and(|identity| self.account_of(identity).is_ok_and(|account| account.user.is_some()))
    }

    pub(super) fn caller(&self, user: String, proof: Proof, remote: Option<SocketAddr>) -> Caller {
        self.caller_with_client_id(user, proof, remote, None)
    }

    pub(super) fn caller_with_client_id(
        &self,
        user: String,
        proof: Proof,
        remote: Option<SocketAddr>,
        client_id: Option<String>,
    ) -> Caller {
        Caller::User(Arc::new(AuthenticatedUser {
            revision_index: revision_index(&user),
            user,
            client_id,
            remote,
            proof: RwLock::new(proof),
            renewals: watch::Sender::new(0),
            renewal_key: OnceLock::new(),
            link_queue: OnceLock::new(),
            access: self.clone(),
        }))
    }

    fn now_seconds(&self) -> u64 {
        self.0.clock.now().get() / 1_000
    }

    fn has_key(&self, fingerprint: &KeyFingerprint) -> bool {
        self.0.tokens.as_ref().is_some_and(|keys| keys.contains(fingerprint))
    }

    fn has_expired(&self, proof: &Proof) -> bool {
        matches!(proof, Proof::Token { until, .. } if *until <= self.now_seconds())
    }

    fn user(&self, name: &str) -> Option<Arc<UserRecord>> {
        self.view().ok()?.users.get(name).cloned()
    }

    /// The records that apply to a login, or `UNAUTHENTICATED` if the proof is no longer valid. A token's `roles` claim replaces
    /// the user's record, and a token is valid even if its user does not exist.
    fn account<'a>(
        &'a self,
        name: &'a str,
        client_id: Option<&'a str>,
        proof: &Proof,
    ) -> Result<Account<'a>, Refusal> {
        let view = self.view()?;
        let user = view.users.get(name);

        let is_valid = match proof {
            Proof::Password(epoch) => user.is_some_and(|user| user.oldest_open_epoch <= *epoch),
            Proof::Certificate => user.is_some(),
            Proof::FormerToken(_) => true,
            Proof::Token { signed_by, .. } => !self.has_expired(proof) && self.has_key(signed_by),
        };
        if !is_valid {
            return Err(unauthenticated());
        }

        let user = user.filter(|_| proof.claimed_roles().is_none());
        let roles = || role_names(user, proof);
        Ok(Account {
            name,
            client_id,
            is_admin: roles().any(|role| role == RoleName::ADMIN),
            roles: roles().filter_map(|role| view.roles.get(role).cloned()).collect(),
            user: user.cloned(),
            expressions: &self.0.expressions,
        })
    }

    pub(super) fn account_of<'a>(&'a self, identity: &'a AuthenticatedUser) -> Result<Account<'a>, Refusal> {
        self.account(&identity.user, identity.client_id.as_deref(), &identity.proof.read())
    }

    /// Whether the user has logged in with a password that is no longer its current one.
    pub(super) fn has_old_password(&self, identity: &AuthenticatedUser) -> bool {
        let Proof::Password(epoch) = *identity.proof.read() else { return false };

        self.user(&identity.user).is_none_or(|user| user.password_epoch != epoch)
    }

    pub(super) fn roles_of(&self, identity: &AuthenticatedUser) -> Result<Vec<String>, Refusal> {
        let account = self.account_of(identity)?;
        let proof = identity.proof.read();

        Ok(role_names(account.user.as_ref(), &proof).map(str::to_owned).collect())
    }

    pub(super) fn check(&self, identity: &AuthenticatedUser, need: Requirement<'_>) -> Result<(), Refusal> {
        self.check_ready()?;
        let account = self.account_of(identity)?;
        if account.permits(need) {
            return Ok(());
        }

        let user = &identity.user;
        let cause = if account.is_granted(need) || need.is_for_routing_keys() {
            "a topic permission excludes"
        } else {
            "none of its roles permits"
        };
        Err(Refusal::new(
            Reason::PermissionDenied,
            format!("user {user} may not do this: it needs {need}, which {cause}"),
        ))
    }

    /// # Errors
    /// `UNAUTHENTICATED` if the token has expired.
    pub(super) fn check_not_expired(&self, identity: &AuthenticatedUser) -> Result<(), Refusal> {
        if self.has_expired(&identity.proof.read()) { Err(unauthenticated()) } else { Ok(()) }
    }

    pub(super) fn revision(&self, identity: &AuthenticatedUser) -> u64 {
        let of_all = *self.0.revision.borrow();

        of_all + *self.0.user_revisions[identity.revision_index].borrow()
    }

    /// Completes when the user's [revision](AuthenticatedUser::revision) differs from `revision`, or when its token expires.
    pub(super) async fn changed(&self, identity: &AuthenticatedUser, revision: u64) {
        let mut changes = self.0.revision.subscribe();
        let mut user_changes = self.0.user_revisions[identity.revision_index].subscribe();
        let mut renewals = identity.renewals.subscribe();
        if identity.revision() != revision {
            return;
        }

        let proof = identity.proof.read().clone();
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = user_changes.changed() => {}
            _ = renewals.changed() => {}
            () = self.wait_for_expiry(&proof) => {}
        }
    }

    async fn wait_for_expiry(&self, proof: &Proof) {
        let Proof::Token { until, .. } = proof else { return std::future::pending().await };

        while !self.has_expired(proof) {
            let remaining_ms = until.saturating_mul(1_000).saturating_sub(self.0.clock.now().get());
            sleep(Duration::from_millis(remaining_ms).min(EXPIRY_CHECK_INTERVAL)).await;
        }
    }
}

/// The roles that a token names, followed by the user's roles.
fn role_names<'a>(user: Option<&'a Arc<UserRecord>>, proof: &'a Proof) -> impl Iterator<Item = &'a str> {
    let claimed = proof.claimed_roles().into_iter().flatten().map(String::as_str);

    claimed.chain(user.into_iter().flat_map(|user| &user.roles).map(RoleName::as_str))
}

fn revision_index(user: &str) -> usize {
    user.bytes().fold(0, |hash, byte| (hash * 31 + usize::from(byte)) % USER_REVISIONS)
}
