//! Hashes and checks passwords. This happens outside the state machine, which cannot draw a random salt.

use super::queues::KeyedQueues;
use super::rabbitmq_hash::{matches_imported_hash, salted_sha256};
use argon2::password_hash::phc;
use argon2::{Algorithm, Argon2, Block, Params, Version};
use parking_lot::Mutex;
use quorate_machine::PasswordHash;
use quorate_types::{Entropy, Reason, Refusal};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// The parameters for argon2id from OWASP's Password Storage Cheat Sheet: 19 MiB, two passes, one lane.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const LANES: u32 = 1;

/// The minimum of NIST SP 800-63B §5.1.1.2.
const BYTES_MIN: usize = 8;
/// The length of 128 bits in Base64.
const RANDOM_BYTES_MIN: usize = 22;
/// A longer password probably means that the user passed the wrong password file.
const BYTES_MAX: usize = 1_024;

/// The maximum number of hashes computed concurrently. Each takes a core and 19 MiB.
const CONCURRENT_HASHES_MAX: usize = 2;

/// Computes password hashes, a few at a time. Source addresses take turns, so one cannot lock out the others. Cheap to clone.
#[derive(Clone)]
pub struct Passwords(Arc<Inner>);

struct Inner {
    permits: Arc<Semaphore>,
    sources: KeyedQueues<Option<IpAddr>>,
    /// The working memory of finished hashes, at most one buffer per permit.
    spare_memory: Mutex<Vec<Memory>>,
    entropy: Arc<dyn Entropy>,
}

impl Passwords {
    /// `entropy` provides the salts.
    pub fn new(entropy: Arc<dyn Entropy>) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX));
        Self(Arc::new(Inner {
            permits,
            sources: KeyedQueues::default(),
            spare_memory: Mutex::default(),
            entropy,
        }))
    }

    /// Waits until a hash may be computed for a client at `source`.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the node is stopping.
    pub(super) async fn acquire_permit(&self, source: Option<IpAddr>) -> Result<HashPermit, Refusal> {
        let turn = self.0.sources.wait_turn(source).await;
        let permit = Arc::clone(&self.0.permits).acquire_owned().await.map_err(|_| stopping())?;
        Ok(HashPermit { passwords: self.clone(), _turn: turn, _permit: permit })
    }

    /// Hashes a new password with a new salt. All new passwords wait in one queue, like logins from one address.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the password is too short or too long; `UNAVAILABLE` if hashing fails or the node is
    /// stopping.
    pub async fn hash_new_password(&self, password: &str) -> Result<PasswordHash, Refusal> {
        check_length(password, BYTES_MIN)?;
        self.hash_password(password).await
    }

    /// Hashes a password that cannot be guessed. A slow hash would add no safety, and would delay the logins of many devices.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the password is too short or too long.
    pub fn hash_random_password(&self, password: &str) -> Result<PasswordHash, Refusal> {
        check_length(password, RANDOM_BYTES_MIN)?;

        let random = self.0.entropy.next_u64().to_le_bytes();
        Ok(salted_sha256(password.as_bytes(), std::array::from_fn(|index| random[index])))
    }

    /// Returns `current` if it is a hash of the password, so that a repeated import changes nothing, and otherwise a new hash.
    /// Applications already use an imported password, so it may be short.
    ///
    /// # Errors
    /// As [`Self::hash_new_password`].
    pub async fn hash_imported_password(
        &self,
        password: &str,
        current: Option<&PasswordHash>,
    ) -> Result<PasswordHash, Refusal> {
        if password.len() > BYTES_MAX {
            return Err(Refusal::invalid(format!("the password has more than {BYTES_MAX} bytes")));
        }

        match current {
            Some(current) if self.matches(password, current).await? => Ok(current.clone()),
            _ => self.hash_password(password).await,
        }
    }

    /// Compares a password that an administrator has sent with a hash.
    pub async fn matches(&self, password: &str, hash: &PasswordHash) -> Result<bool, Refusal> {
        self.acquire_permit(None).await?.verify(password.into(), Some(hash.clone())).await
    }

    async fn hash_password(&self, password: &str) -> Result<PasswordHash, Refusal> {
        let [low, high] = [self.0.entropy.next_u64(), self.0.entropy.next_u64()].map(u128::from);
        self.hash_with_salt(password, (low | (high << 64)).to_le_bytes()).await
    }

    /// The same password and salt always give the same hash.
    pub async fn hash_with_salt(&self, password: &str, salt: [u8; 16]) -> Result<PasswordHash, Refusal> {
        let password = password.as_bytes().to_vec();
        let hashed =
            self.acquire_permit(None).await?.run(move |memory| hash(&password, salt, memory)).await?;
        let failed = || Refusal::new(Reason::Unavailable, "hashing the password failed: try again");
        hashed.map(PasswordHash).ok_or_else(failed)
    }
}

/// A permit to compute one hash.
pub(super) struct HashPermit {
    passwords: Passwords,
    _turn: OwnedMutexGuard<()>,
    _permit: OwnedSemaphorePermit,
}

impl HashPermit {
    /// Returns whether a password matches a hash. Every failure takes the same amount of work, also with an imported hash or
    /// with none, so that timing does not reveal which users exist.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the node is stopping.
    pub(super) async fn verify(self, password: Vec<u8>, hash: Option<PasswordHash>) -> Result<bool, Refusal> {
        let compare = move |memory: &mut Memory| {
            let is_match = match hash {
                None => false,
                Some(PasswordHash(hash)) => match matches_imported_hash(&password, &hash) {
                    None => return matches_hash(&password, &hash, memory),
                    Some(is_match) => is_match,
                },
            };

            if !is_match {
                std::hint::black_box(matches_hash(&password, &dummy_hash(memory), memory));
            }
            is_match
        };
        self.run(compare).await
    }

    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&mut Memory) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let task = move || {
            // The hash continues if the caller disconnects, so the blocking task must own the permit.
            let permit = self;
            let spare = || permit.passwords.0.spare_memory.lock();
            let mut memory = spare().pop().unwrap_or_default();
            let result = work(&mut memory);
            spare().push(memory);
            result
        };

        // Another thread would make a simulation depend on real time.
        if quorate_types::simulation::is_running() {
            return Ok(task());
        }
        tokio::task::spawn_blocking(task).await.map_err(|_| stopping())
    }
}

fn check_length(password: &str, bytes_min: usize) -> Result<(), Refusal> {
    if (bytes_min..=BYTES_MAX).contains(&password.len()) {
        return Ok(());
    }

    Err(Refusal::invalid(format!(
        "the password has {} bytes; it must have {bytes_min} to {BYTES_MAX}",
        password.len()
    )))
}

fn stopping() -> Refusal {
    Refusal::new(Reason::Unavailable, "the node is stopping")
}

/// The working memory of argon2, 19 MiB once it has been used.
///
/// It is reused because allocating it for each hash fragments the heap: a flood of logins would grow the process by
/// hundreds of MiB.
pub(super) type Memory = Vec<Block>;

fn argon2id(password: &[u8], salt: &[u8], params: Params, memory: &mut Memory) -> Option<phc::Output> {
    memory.resize(params.block_count(), Block::default());
    let mut output = [0; Params::DEFAULT_OUTPUT_LEN];
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let hashed = argon2.hash_password_into_with_memory(password, salt, &mut output, &mut *memory);
    // Wipe the memory: the first blocks would let an attacker test passwords cheaply.
    memory.fill(Block::default());
    hashed.ok().and_then(|()| phc::Output::new(&output).ok())
}

/// Whether a password matches a hash in the PHC format.
pub(super) fn matches_hash(password: &[u8], hash: &str, memory: &mut Memory) -> bool {
    let Ok(hash) = phc::PasswordHash::new(hash) else { return false };
    let (Ok(params), Some(salt), Some(expected)) = (Params::try_from(&hash), &hash.salt, hash.hash) else {
        return false;
    };
    // The parameters come from the stored hash. Reject any that cost more than our own.
    let is_affordable =
        params.m_cost() <= MEMORY_KIB && params.t_cost() <= PASSES && params.p_cost() <= LANES;
    // Comparing two outputs takes constant time.
    is_affordable && argon2id(password, salt, params, memory) == Some(expected)
}

/// A hash of the usual cost, for users that do not exist.
fn dummy_hash(memory: &mut Memory) -> String {
    static HASH: OnceLock<String> = OnceLock::new();
    HASH.get_or_init(|| hash(b"nobody", [0; 16], memory).unwrap_or_default()).clone()
}

/// The hash of a password, in the PHC format.
pub(super) fn hash(password: &[u8], salt: [u8; 16], memory: &mut Memory) -> Option<String> {
    let params = Params::new(MEMORY_KIB, PASSES, LANES, None).ok()?;
    let hash = phc::PasswordHash {
        algorithm: Algorithm::Argon2id.ident(),
        version: Some(Version::V0x13.into()),
        params: phc::ParamsString::try_from(&params).ok()?,
        salt: Some(phc::Salt::new(&salt).ok()?),
        hash: Some(argon2id(password, &salt, params, memory)?),
    };
    Some(hash.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use argon2::PasswordHasher;
    use quorate_fuzz::peak_bytes;
    use std::sync::atomic::{AtomicU64, Ordering};

    struct Counting(AtomicU64);

    impl Entropy for Counting {
        fn next_u64(&self) -> u64 {
            self.0.fetch_add(1, Ordering::Relaxed)
        }
    }

    fn passwords() -> Passwords {
        Passwords::new(Arc::new(Counting(AtomicU64::new(1))))
    }

    #[tokio::test]
    async fn only_the_hashed_password_verifies() {
        let passwords = passwords();
        let hashed = passwords.hash_new_password("correct horse").await.unwrap();
        assert!(hashed.0.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{}", hashed.0);
        assert_ne!(
            passwords.hash_new_password("correct horse").await,
            Ok(hashed.clone()),
            "salts must differ"
        );
        let verify = async |password: &str, hash: Option<PasswordHash>| {
            passwords.acquire_permit(None).await?.verify(password.into(), hash).await
        };
        assert_eq!(verify("correct horse", Some(hashed.clone())).await, Ok(true));
        assert_eq!(verify("correct horsf", Some(hashed)).await, Ok(false));
        assert_eq!(verify("correct horse", None).await, Ok(false));
        assert_eq!(verify("nobody", None).await, Ok(false));
        assert_eq!(verify("x", Some(PasswordHash("nonsense".to_owned()))).await, Ok(false));
        assert_eq!(
            passwords.hash_new_password("short").await.map_err(|r| r.reason),
            Err(Reason::InvalidArgument)
        );
    }

    #[tokio::test]
    async fn later_hashes_reuse_the_memory_of_earlier_ones() {
        let passwords = passwords();
        let PasswordHash(hashed) = passwords.hash_new_password("correct horse").await.unwrap();
        let check = move |memory: &mut Memory| peak_bytes(|| matches_hash(b"correct horse", &hashed, memory));
        let (matches, allocated) = passwords.acquire_permit(None).await.unwrap().run(check).await.unwrap();
        assert!(matches && allocated < 64 << 10, "{allocated} bytes");
    }

    #[test]
    fn hash_with_excessive_cost_never_matches() {
        let matches_with = |memory_kib, passes, lanes| {
            let params = Params::new(memory_kib, passes, lanes, None).unwrap();
            let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
            let hash = argon2.hash_password_with_salt(b"correct horse", &[7; 16]).unwrap().to_string();
            matches_hash(b"correct horse", &hash, &mut Memory::new())
        };
        assert!(matches_with(MEMORY_KIB, PASSES, LANES) && matches_with(64, 1, 1));
        assert!(
            !matches_with(MEMORY_KIB + 1, PASSES, LANES)
                && !matches_with(64, PASSES + 1, 1)
                && !matches_with(64, 1, LANES + 1)
        );
    }
}
