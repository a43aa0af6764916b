//! The state with which every node can check a sign-in to the dashboard.
//!
//! A sign-in is a signed cookie, and is not stored. So an operator can sign in while the cluster has no majority.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::rows::RowKey;
use quorate_types::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// With this many sign-outs, all older sign-ins of the same user end too. That bounds the state, and harms no other user.
const SIGN_OUTS_PER_USER_MAX: usize = 50;

/// The secret with which nodes sign cookies and forms. The `Debug` output hides it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey(pub [u64; 4]);

/// The keys of the cluster. Each signs for one [`SignIn::LIFETIME`], so an old copy of a disk cannot forge a sign-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKeys {
    /// The key that signs.
    pub current: SigningKey,
    /// Its signatures are still valid.
    pub previous: Option<SigningKey>,
    /// From this time on, the next offer replaces `current`.
    pub renew_at: Millis,
}

/// Identifies one sign-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SignIn {
    /// A hash of the user's name.
    pub user: u64,
    /// When the user signed in.
    pub at: Millis,
    /// A random number.
    pub nonce: u64,
}

/// The signing key, and the sign-ins that have ended early.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SignIns {
    pub(super) signing_keys: Option<SigningKeys>,
    /// By user, oldest first.
    pub(super) ended: BTreeMap<u64, BTreeSet<SignIn>>,
}

impl SignIn {
    /// A sign-in lasts for a working day, however active it is.
    pub const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
}

impl SignIns {
    /// `None` until a node has served the dashboard.
    pub fn signing_keys(&self) -> Option<SigningKeys> {
        self.signing_keys
    }

    /// Whether a sign-in has expired, or its user has signed out.
    pub fn has_ended(&self, sign_in: &SignIn, now: Millis) -> bool {
        let is_signed_out = self.ended.get(&sign_in.user).is_some_and(|ended| {
            ended.contains(sign_in)
                || (ended.len() == SIGN_OUTS_PER_USER_MAX && Some(sign_in) < ended.first())
        });

        is_signed_out || sign_in.at.after(SignIn::LIFETIME) <= now
    }

    pub(crate) fn offer_key(&mut self, key: SigningKey, ctx: &mut Context) -> Reply {
        if self.signing_keys.is_none_or(|keys| keys.renew_at <= ctx.now) {
            let previous = self.signing_keys.map(|keys| keys.current);
            self.signing_keys =
                Some(SigningKeys { current: key, previous, renew_at: ctx.now.after(SignIn::LIFETIME) });
            ctx.touch(RowKey::SigningKey);
        }
        Ok(Answer::Done)
    }

    pub(crate) fn sign_out(&mut self, sign_in: SignIn, ctx: &mut Context) -> Reply {
        // Twice the lifetime allows for a node whose clock is behind.
        let now = ctx.now;
        let expired = self.ended.extract_if(.., |_, ended| {
            ended.last().is_none_or(|newest| newest.at.after(2 * SignIn::LIFETIME) < now)
        });
        expired.for_each(|(user, _)| ctx.touch(RowKey::SignOuts(user)));

        let ended = self.ended.entry(sign_in.user).or_default();
        ended.insert(sign_in);
        if ended.len() > SIGN_OUTS_PER_USER_MAX {
            ended.pop_first();
        }
        ctx.touch(RowKey::SignOuts(sign_in.user));
        Ok(Answer::Done)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = RowKey> {
        self.signing_keys
            .map(|_| RowKey::SigningKey)
            .into_iter()
            .chain(self.ended.keys().copied().map(RowKey::SignOuts))
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sign_in(user: u64, at: u64) -> SignIn {
        SignIn { user, at: Millis::new(at), nonce: 7 }
    }

    #[test]
    fn sign_in_ends_at_sign_out_or_after_its_lifetime() {
        let mut all = SignIns::default();
        all.sign_out(sign_in(1, 5), &mut Context::default()).unwrap();

        assert_eq!([4, 5, 6].map(|at| all.has_ended(&sign_in(1, at), Millis::new(9))), [false, true, false]);
        assert!(all.has_ended(&sign_in(1, 6), Millis::new(6).after(SignIn::LIFETIME)));
    }

    #[test]
    fn key_outlasts_its_sign_ins_and_is_then_forgotten() {
        let mut all = SignIns::default();
        let mut ctx = Context::default();

        for hour in 0..30 {
            ctx.now = Millis::new(hour * 3_600_000);
            all.offer_key(SigningKey([hour; 4]), &mut ctx).unwrap();
        }
        let keys = all.signing_keys().unwrap();
        assert_eq!([keys.previous.unwrap().0[0], keys.current.0[0]], [12, 24]);
    }

    #[test]
    fn many_sign_outs_revive_no_sign_in_and_spare_other_users() {
        let mut all = SignIns::default();
        for at in 0..1_000 {
            all.sign_out(sign_in(1, at), &mut Context::default()).unwrap();
        }

        assert_eq!(all.ended[&1].len(), SIGN_OUTS_PER_USER_MAX);
        assert!((0..1_000).all(|at| all.has_ended(&sign_in(1, at), Millis::new(1_000))));
        assert!(!all.has_ended(&sign_in(2, 0), Millis::new(1_000)));
    }
}
