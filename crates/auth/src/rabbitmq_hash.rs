//! Password hashes in the form that RabbitMQ's definitions have (<https://www.rabbitmq.com/docs/passwords>).
//!
//! An imported hash is kept until the password changes. A random password gets such a hash too, because it is fast.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_machine::PasswordHash;
use quorate_types::Refusal;
use ring::digest::{SHA256, SHA512, digest};
use subtle::ConstantTimeEq;

const SALT_BYTES: usize = 4;

/// The `hashing_algorithm` of Quorate's own hashes in a definitions file.
const OWN_ALGORITHM: &str = "quorate_argon2id";

/// The digests with which RabbitMQ hashes passwords.
#[derive(Clone, Copy)]
pub enum Digest {
    /// Before RabbitMQ 3.6.
    Md5,
    /// The default.
    Sha256,
    /// Chosen with `password_hashing_module`.
    Sha512,
}

impl Digest {
    const ALL: [Self; 3] = [Self::Md5, Self::Sha256, Self::Sha512];

    /// The value of `hashing_algorithm`.
    pub fn algorithm(self) -> &'static str {
        match self {
            Self::Md5 => "rabbit_password_hashing_md5",
            Self::Sha256 => "rabbit_password_hashing_sha256",
            Self::Sha512 => "rabbit_password_hashing_sha512",
        }
    }

    fn stored_prefix(self) -> &'static str {
        match self {
            Self::Md5 => "$salted-md5$",
            Self::Sha256 => "$salted-sha256$",
            Self::Sha512 => "$salted-sha512$",
        }
    }

    /// Splits a stored hash into its digest and its Base64 text. `None` for Quorate's own hashes.
    fn split(stored: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|digest| Some((digest, stored.strip_prefix(digest.stored_prefix())?)))
    }

    fn of(self, input: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => <md5::Md5 as md5::Digest>::digest(input).to_vec(),
            Self::Sha256 => digest(&SHA256, input).as_ref().to_vec(),
            Self::Sha512 => digest(&SHA512, input).as_ref().to_vec(),
        }
    }
}

/// The fields `hashing_algorithm` and `password_hash` of a user.
pub struct RabbitMqHash<'a> {
    /// The name of RabbitMQ's hashing module.
    pub algorithm: &'a str,
    /// Empty if the user has no password.
    pub base64: String,
}

impl RabbitMqHash<'_> {
    /// The fields for an export.
    pub fn from_stored(hash: Option<&PasswordHash>) -> Self {
        let Some(PasswordHash(stored)) = hash else {
            return Self { algorithm: Digest::Sha256.algorithm(), base64: String::new() };
        };

        match Digest::split(stored) {
            Some((digest, base64)) => Self { algorithm: digest.algorithm(), base64: base64.to_owned() },
            None => Self { algorithm: OWN_ALGORITHM, base64: STANDARD.encode(stored) },
        }
    }

    /// Whether the hash can be decoded.
    pub fn is_base64(&self) -> bool {
        STANDARD.decode(self.base64.trim()).is_ok()
    }

    /// # Errors
    /// `INVALID_ARGUMENT` if the algorithm is unknown, or if no password could match the hash.
    pub fn to_stored(&self) -> Result<Option<PasswordHash>, Refusal> {
        let base64 = self.base64.trim();
        if base64.is_empty() {
            return Ok(None);
        }

        let invalid = || Refusal::invalid("password_hash is not a hash of its hashing_algorithm");
        let bytes = STANDARD.decode(base64).map_err(|_| invalid())?;

        let stored = if self.algorithm == OWN_ALGORITHM {
            String::from_utf8(bytes).ok().filter(|stored| stored.starts_with("$argon2id$"))
        } else {
            let digest = Digest::ALL.into_iter().find(|digest| digest.algorithm() == self.algorithm);
            let digest = digest.ok_or_else(|| Refusal::invalid("hashing_algorithm is unknown"))?;

            (bytes.len() == SALT_BYTES + digest.of(b"").len())
                .then(|| format!("{}{base64}", digest.stored_prefix()))
        };

        Ok(Some(PasswordHash(stored.ok_or_else(invalid)?)))
    }
}

/// Whether a password matches an imported hash. `None` for Quorate's own hashes. As in RabbitMQ, an empty password never matches.
pub(super) fn matches_imported_hash(password: &[u8], stored: &str) -> Option<bool> {
    let (digest, base64) = Digest::split(stored)?;
    let bytes = STANDARD.decode(base64).ok()?;
    let (salt, expected) = bytes.split_at_checked(SALT_BYTES)?;

    let is_equal: bool = digest.of(&[salt, password].concat()).ct_eq(expected).into();
    Some(is_equal && !password.is_empty())
}

/// Hashes a password as RabbitMQ does by default.
pub(super) fn salted_sha256(password: &[u8], salt: [u8; SALT_BYTES]) -> PasswordHash {
    let hash = Digest::Sha256.of(&[&salt, password].concat());

    PasswordHash(format!(
        "{}{}",
        Digest::Sha256.stored_prefix(),
        STANDARD.encode([&salt[..], &hash].concat())
    ))
}
