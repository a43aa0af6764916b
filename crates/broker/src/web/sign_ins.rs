//! Sign-ins to the dashboard that every node accepts.
//!
//! The cookie holds the user's name and how it has authenticated, but no password or token. A key of the cluster signs it.

use crate::admin::read_system;
use crate::api::Broker;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_auth::Login;
use quorate_machine::{SignIn, SigningKey, SigningKeys, SystemOp};
use quorate_types::{Millis, Refusal};
use ring::digest::{SHA256, digest};
use ring::hmac;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest wait for a majority. It is long enough for an election.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two attempts to create the key.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How often a node checks the age of the key.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Browsers drop cookies above 4 KiB, including their names.
const COOKIE_BYTES_MAX: usize = 3_900;

/// Signs and checks the cookies and forms of the dashboard.
#[derive(Clone)]
pub struct SignIns {
    pub(super) broker: Broker,
    /// Stands in while this node lacks the key of the cluster, which it cannot get without a majority.
    own_key: SigningKey,
}

/// A signature for one purpose is not valid for another.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// The cookie of a sign-in.
    SignIn,
    /// The token that protects a form from other sites.
    Form,
    /// The cookie with a notice. Pages on other ports of the same host can set cookies too.
    Notice,
}

impl SignIns {
    /// Creates and renews the key of the cluster in the background. Must be called within a Tokio runtime.
    pub fn start(broker: &Broker) -> Self {
        let own_key = random_key(broker);
        let sign_ins = Self { broker: broker.clone(), own_key };

        tokio::spawn(broker.stopping().run_until_cancelled_owned(sign_ins.clone().renew_keys()));
        sign_ins
    }

    /// Tells the cookies of different clusters apart. Browsers share them among all ports of a host.
    pub fn cookie_prefix(&self) -> String {
        format!(
            "quorate-{:x}-",
            self.broker.services().map_or(0, |services| services.gateway.cluster().low_bits())
        )
    }

    /// Signs a text, so that any node can recognize it. Other sites can neither read nor compute the signature.
    pub fn sign(&self, purpose: Purpose, text: &str) -> String {
        let key = hmac_key(self.cluster_keys().map_or(self.own_key, |keys| keys.current));
        URL_SAFE_NO_PAD.encode(hmac::sign(&key, format!("{purpose:?} {text}").as_bytes()))
    }

    /// Checks a signature in constant time.
    pub fn verify(&self, purpose: Purpose, text: &str, signature: &str) -> bool {
        let tag = URL_SAFE_NO_PAD.decode(signature).unwrap_or_default();
        let shared = self.cluster_keys();
        let previous = shared.and_then(|keys| keys.previous).unwrap_or(self.own_key);
        let mut keys = shared.map(|keys| keys.current).into_iter().chain([previous]);

        keys.any(|key| hmac::verify(&hmac_key(key), format!("{purpose:?} {text}").as_bytes(), &tag).is_ok())
    }

    /// Returns the cookie of a new sign-in. This needs no majority.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a token names too many roles for a cookie.
    pub fn begin(&self, login: &Login) -> Result<String, Refusal> {
        let now = self.broker.services()?.cluster.local.wall_clock();
        let content = format!("{}.{}.{}", now.get(), self.broker.0.entropy.next_u64(), login.to_text());
        let cookie = format!("{}.{content}", self.sign(Purpose::SignIn, &content));

        if cookie.len() > COOKIE_BYTES_MAX {
            return Err(Refusal::invalid("the token names too many roles for a cookie: use one with fewer"));
        }
        Ok(cookie)
    }

    /// The login of a cookie, unless it has ended.
    pub fn check(&self, cookie: &str) -> Option<Login> {
        self.open(cookie).map(|(_, login)| login).filter(Login::is_valid)
    }

    /// Ends a sign-in on all nodes. Durable on return.
    ///
    /// # Errors
    /// `NO_QUORUM` if no majority answers.
    pub async fn end(&self, cookie: &str) -> Result<(), Refusal> {
        let Some((sign_in, _)) = self.open(cookie) else { return Ok(()) };
        let gateway = &self.broker.services()?.gateway;

        gateway.call_as_node(SystemOp::SignOut(sign_in), Instant::now() + CHANGE_TIMEOUT).await?;
        read_system(gateway, |_| ()).await
    }

    fn open(&self, cookie: &str) -> Option<(SignIn, Login)> {
        let (_, content) = cookie
            .split_once('.')
            .filter(|(signature, content)| self.verify(Purpose::SignIn, content, signature))?;
        let [at, nonce, identity] = Vec::from_iter(content.split('.'))[..] else { return None };

        let login = Login::from_text(self.broker.access_control()?, identity);
        let user = u64::from_le_bytes(*digest(&SHA256, login.user()?.as_bytes()).as_ref().first_chunk()?);
        let sign_in = SignIn { user, at: Millis::new(at.parse().ok()?), nonce: nonce.parse().ok()? };

        let local = &self.broker.services().ok()?.cluster.local;
        let has_ended =
            local.state.read(|system| system.sign_ins().has_ended(&sign_in, local.wall_clock()))?;
        (!has_ended).then_some((sign_in, login))
    }

    fn cluster_keys(&self) -> Option<SigningKeys> {
        self.broker.services().ok()?.cluster.local.state.read(|system| system.sign_ins().signing_keys())?
    }

    async fn renew_keys(self) {
        loop {
            let keys = self.cluster_keys();

            if let Ok(services) = self.broker.services()
                && keys.is_none_or(|keys| keys.renew_at <= services.cluster.local.wall_clock())
            {
                let offer =
                    SystemOp::OfferSigningKey(keys.map_or(self.own_key, |_| random_key(&self.broker)));
                services.gateway.call_as_node(offer, Instant::now() + CHANGE_TIMEOUT).await.ok();
            }
            sleep(if keys.is_some() { RENEWAL_CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }
}

fn hmac_key(SigningKey(words): SigningKey) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, words.map(u64::to_le_bytes).as_flattened())
}

fn random_key(broker: &Broker) -> SigningKey {
    SigningKey([(); 4].map(|()| broker.0.entropy.next_u64()))
}
