//! The options for TLS and login. Secrets are read from files, because every user of a machine can see a process's arguments.

use crate::output::COMMON_OPTIONS;
use crate::output::failure::Failure;
use crate::process::secrets;
use clap::Args;
use quorate_client::{
    Client, ClientFiles, ClientOptions, ClientTls, Credentials, CredentialsError, KeyFiles,
};
use std::path::PathBuf;

/// The certificates and credentials of a command.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct AccessArgs {
    /// Use saved connection settings; see `quorate profile --help`.
    // `parse` replaces the profile by the options that it stands for.
    #[arg(id = "access.profile", long = "profile", value_name = "NAME", env = "QUORATE_PROFILE")]
    #[arg(help_heading = COMMON_OPTIONS)]
    profile: Option<String>,
    /// Connect with TLS and trust these certificate authorities (PEM).
    #[arg(id = "access.ca", long = "ca", value_name = "PATH", env = "QUORATE_CA")]
    #[arg(help_heading = COMMON_OPTIONS)]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate (PEM).
    #[arg(id = "access.cert", long = "cert", value_name = "PATH", env = "QUORATE_CERT")]
    #[arg(help_heading = COMMON_OPTIONS, requires_all = ["access.ca", "access.cert_key"])]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM).
    #[arg(id = "access.cert_key", long = "cert-key", value_name = "PATH")]
    #[arg(env = "QUORATE_CERT_KEY", help_heading = COMMON_OPTIONS, requires = "access.cert")]
    pub(crate) cert_key: Option<PathBuf>,
    /// Log in as this user, with the password from --password-file.
    #[arg(id = "access.user", long = "user", value_name = "NAME")]
    #[arg(env = "QUORATE_USER", help_heading = COMMON_OPTIONS, requires = "access.password_file")]
    pub(crate) user: Option<String>,
    /// File that contains the password of --user.
    #[arg(id = "access.password_file", long = "password-file", value_name = "PATH")]
    #[arg(env = "QUORATE_PASSWORD_FILE", help_heading = COMMON_OPTIONS, requires = "access.user")]
    pub(crate) password_file: Option<PathBuf>,
    /// Log in with this file's token, and follow its changes.
    #[arg(id = "access.token_file", long = "token-file", value_name = "PATH")]
    #[arg(env = "QUORATE_TOKEN_FILE", help_heading = COMMON_OPTIONS, conflicts_with = "access.user")]
    pub(crate) token_file: Option<PathBuf>,
    /// Allow sending passwords and tokens to other machines without TLS.
    #[arg(id = "access.insecure", long = "insecure", env = "QUORATE_INSECURE")]
    #[arg(help_heading = COMMON_OPTIONS, value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) insecure: bool,
}

impl AccessArgs {
    /// Returns client options with these certificates and credentials.
    pub(crate) fn options(&self) -> Result<ClientOptions, Failure> {
        let mut options = ClientOptions { insecure: self.insecure, ..ClientOptions::default() };
        if let Some(ca) = &self.ca {
            let identity =
                self.cert.clone().zip(self.cert_key.clone()).map(|(cert, key)| KeyFiles { cert, key });
            options.tls = Some(ClientTls::new(ClientFiles { ca: ca.clone(), identity })?);
        }
        let invalid = |error: CredentialsError| Failure::Usage(error.to_string());
        if let (Some(user), Some(file)) = (&self.user, &self.password_file) {
            let password = secrets::from_file(file)?;
            options.credentials = Some(Credentials::password(user, &password).map_err(invalid)?);
        } else if let Some(file) = &self.token_file {
            options.credentials = Some(Credentials::token_file(file).map_err(Failure::cannot_read(file))?);
        }
        Ok(options)
    }

    /// Names a flaw of the password or token file that can explain a refused login. An existing password may have such a flaw on
    /// purpose, so the login is tried first.
    pub(crate) fn login_hint(&self) -> Option<String> {
        // A pipe can be read only once.
        let file = self.password_file.as_ref().or(self.token_file.as_ref()).filter(|file| file.is_file())?;
        let secret = secrets::from_file(file).ok()?;

        if secret.is_empty() {
            return Some(format!("{} is empty", file.display()));
        }
        let is_padded = self.password_file.is_some() && secret.trim() != secret;
        is_padded.then(|| format!("the password in {} begins or ends with white space", file.display()))
    }

    /// Returns the same options as arguments for a child process.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let paths = [
            ("ca", &self.ca),
            ("cert", &self.cert),
            ("cert-key", &self.cert_key),
            ("password-file", &self.password_file),
            ("token-file", &self.token_file),
        ];
        let paths = paths
            .into_iter()
            .filter_map(|(name, path)| Some(format!("--{name}={}", path.as_ref()?.display())));
        let user = self.user.iter().map(|user| format!("--user={user}"));
        paths.chain(user).chain(self.insecure.then(|| "--insecure".to_owned())).collect()
    }
}

/// The addresses of a cluster, and the TLS settings and credentials for connecting to it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterTarget {
    /// Client addresses of the nodes.
    pub(crate) nodes: Vec<String>,
    options: ClientOptions,
}

impl ClusterTarget {
    /// Creates a target that uses the certificates and credentials in `access`.
    pub(crate) fn new(nodes: Vec<String>, access: &AccessArgs) -> Result<Self, Failure> {
        Ok(Self { nodes, options: access.options()? })
    }

    /// Creates a target for a local cluster without TLS or authentication.
    pub(crate) fn without_auth(nodes: Vec<String>) -> Self {
        Self { nodes, options: ClientOptions::default() }
    }

    /// Returns a client that connects first to the node at `index`.
    pub(crate) fn client(&self, index: usize) -> Result<Client, Failure> {
        Ok(Client::starting_at(&self.nodes, index, self.options.clone())?)
    }
}
