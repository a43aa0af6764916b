//! The production environment: real files, sled, TCP, and the system's clock and randomness.

use super::files;
use super::memory::SystemMemory;
use crate::config::Config;
use crate::environment::Environment;
use quorate_auth::{TokenKeys, TokenKeysError};
use quorate_storage::{DiskOpenError, OsDisk, STORE_DIR, SledStore};
use quorate_types::{Clock, Entropy, Millis};
use quorate_wire::{Connect, ServerTls, TcpNet, TlsError, TlsNet};
use rand::RngExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use thiserror::Error;

/// The wall clock of this machine.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this implements the trait that the lint tells callers to use"
    )]
    fn now(&self) -> Millis {
        // A clock before 1970 is wrong anyway, so treat it as 1970.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Millis::new(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    #[expect(
        clippy::disallowed_methods,
        reason = "this implements the trait that the lint tells callers to use"
    )]
    fn next_u64(&self) -> u64 {
        rand::rng().random()
    }
}

/// Why the production environment cannot be set up.
#[derive(Debug, Error)]
pub enum EnvironmentError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Disk(#[from] DiskOpenError),
    /// A TLS certificate or key cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The keys for verifying tokens cannot be loaded.
    #[error(transparent)]
    TokenKeys(#[from] TokenKeysError),
}

impl Environment {
    /// Sets up the production environment. Creates `data_dir` if it does not exist, and locks it for this process. Also
    /// raises the limit on open files, and loads the certificates and keys that `config` names.
    ///
    /// # Errors
    /// If the directory is locked by another process or is unusable, or if a certificate or key cannot be loaded.
    pub fn production(data_dir: &Path, config: &Config) -> Result<Self, EnvironmentError> {
        let client_files = config.tls.client(config.auth.enabled);
        let client_tls = client_files
            .map(|files| ServerTls::new(files, config.client_host(), config.peer_tls()))
            .transpose()?;

        let auth = &config.auth;
        let token_keys = match (&auth.jwks_file, &auth.jwt_issuer, &auth.jwt_audience) {
            (Some(file), Some(issuer), Some(audience)) => Some(TokenKeys::new(file, issuer, audience)?),
            _ => None,
        };
        let (peer_tls, connect): (_, Arc<dyn Connect>) = match config.peer_tls() {
            None => (None, Arc::new(TcpNet)),
            Some(settings) => {
                let (server, client) = settings.load()?;
                (Some(server), Arc::new(TlsNet::new(client)))
            }
        };
        Ok(Self {
            disk: Arc::new(OsDisk::open(data_dir)?),
            store: SledStore::at(data_dir.join(STORE_DIR)),
            listen: Arc::new(TcpNet),
            port_connections_max: files::port_connections_max(files::raise_limit()),
            client_tls,
            peer_tls,
            token_keys,
            connect,
            external: Arc::new(TcpNet),
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            memory: Arc::new(SystemMemory::new()),
            open_files: files::count_open_files,
            pauses: super::Pauses::measure(),
        })
    }
}
