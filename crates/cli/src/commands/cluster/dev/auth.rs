//! The certificates and the password of `quorate dev --auth`.

use crate::commands::cluster::authority::Authority;
use crate::output::failure::Failure;
use crate::process::secrets;
use quorate_client::{Client, ClientOptions, Credentials};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Time limit for logging in as `admin`. The nodes create this user within a second or two of becoming ready.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between two login attempts. Each attempt costs a node one password hash.
const LOGIN_INTERVAL: Duration = Duration::from_millis(200);

/// The files that the nodes need for authentication.
pub(super) struct AuthFiles {
    /// Deleted when `dev` stops. The key of the authority is never written, so no further certificate can be issued.
    certificates: TempDir,
    /// Kept with the data, because the cluster remembers the password.
    pub(super) password_file: PathBuf,
    is_password_new: bool,
}

impl AuthFiles {
    /// Creates new certificates in `dir`, and a password unless `dir` already has one.
    pub(super) fn create(dir: &Path) -> Result<Self, Failure> {
        let create = || {
            std::fs::create_dir_all(dir)?;
            let dir = std::path::absolute(dir)?;
            let certificates = tempfile::Builder::new().prefix("certificates-").tempdir_in(&dir)?;
            for (name, pem) in issue_certificates().map_err(io::Error::other)? {
                secrets::write_new(&certificates.path().join(name), &pem, secrets::PRIVATE)?;
            }
            let password_file = dir.join("admin-password");
            let is_password_new = !password_file.exists();
            if is_password_new {
                secrets::write_new(&password_file, &secrets::random_password()?, secrets::PRIVATE)?;
            }
            Ok(Self { certificates, password_file, is_password_new })
        };
        create().map_err(Failure::cannot_use(dir))
    }

    /// Returns the options that make `quorate serve` use these files.
    pub(super) fn node_arguments(&self) -> Vec<String> {
        let file = |option, name| format!("--{option}={}", self.certificates.path().join(name).display());
        vec![
            "--auth".to_owned(),
            format!("--auth-admin-password-file={}", self.password_file.display()),
            file("tls-peer-ca", "ca.crt"),
            file("tls-peer-cert", "node.crt"),
            file("tls-peer-key", "node.key"),
        ]
    }

    /// Waits until every node accepts the newly created password. Returns false if a node does not accept it in time,
    /// as happens when the cluster already had users. Returns true at once if the password file already existed.
    pub(super) async fn wait_for_admin(&self, addresses: &[String]) -> Result<bool, Failure> {
        if !self.is_password_new {
            return Ok(true);
        }
        let credentials = Credentials::password("admin", &secrets::from_file(&self.password_file)?).ok();
        let options = ClientOptions { credentials, ..ClientOptions::default() };
        let clients = addresses.iter().map(|address| Client::new(&[address], options.clone()));
        let clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
        let logins = async {
            for client in &clients {
                while client.who_am_i().await.is_err() {
                    tokio::time::sleep(LOGIN_INTERVAL).await;
                }
            }
        };
        Ok(tokio::time::timeout(LOGIN_TIMEOUT, logins).await.is_ok())
    }
}

/// Returns the names and PEM contents of an authority's certificate, and of one certificate and key that all nodes share.
fn issue_certificates() -> Result<[(&'static str, String); 3], rcgen::Error> {
    let authority = Authority::generate()?;
    let node = authority.issue(vec!["127.0.0.1".to_owned()])?;
    Ok([("ca.crt", authority.pem.certificate), ("node.crt", node.certificate), ("node.key", node.key)])
}
