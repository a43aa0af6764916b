//! The signatures of Standard Webhooks (<https://www.standardwebhooks.com>).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use std::ops::RangeInclusive;

const KEY_PREFIX: &str = "whsec_";

/// The sizes of a key that the specification allows.
const KEY_BYTES: RangeInclusive<usize> = 24..=64;

/// The error for a malformed key. It must not quote the key.
pub(crate) const INVALID_KEY: &str = "a signing key must be whsec_ and 24 to 64 bytes in Base64";

/// A key that the node shares with the receiver.
pub(crate) struct SigningKey(hmac::Key);

impl SigningKey {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = STANDARD.decode(text.strip_prefix(KEY_PREFIX)?).ok()?;
        KEY_BYTES.contains(&bytes.len()).then(|| Self(hmac::Key::new(hmac::HMAC_SHA256, &bytes)))
    }
}

/// The value of the header `webhook-signature`. It has one signature for each key, and a receiver accepts any of them.
pub(super) fn sign(keys: &[SigningKey], id: &str, timestamp_s: u64, payload: &[u8]) -> String {
    let signatures = keys.iter().map(|key| {
        let mut context = hmac::Context::with_key(&key.0);
        context.update(format!("{id}.{timestamp_s}.").as_bytes());
        context.update(payload);

        format!("v1,{}", STANDARD.encode(context.sign()))
    });

    Vec::from_iter(signatures).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_of(bytes: usize) -> Option<SigningKey> {
        SigningKey::parse(&format!("{KEY_PREFIX}{}", STANDARD.encode(vec![7; bytes])))
    }

    /// The Python package `standardwebhooks` has computed the signature.
    #[test]
    fn each_key_adds_a_signature() {
        let keys = [key_of(24).unwrap(), key_of(24).unwrap()];

        let expected = "v1,Nm2Ggq6sGB81xruPClYPD4GjVZ+0JMiD/FqPLM0Ls78=";
        assert_eq!(sign(&keys, "msg_1", 1_700_000_000, b"a book"), format!("{expected} {expected}"));
    }

    #[test]
    fn key_needs_its_prefix_and_a_safe_size() {
        assert!(key_of(23).is_none() && key_of(64).is_some() && key_of(65).is_none());
        assert!(SigningKey::parse(&STANDARD.encode([7; 32])).is_none());
    }
}
