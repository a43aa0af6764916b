//! `quorate token`: creates Ed25519 signing keys, and signs and decodes JSON Web Tokens. Works without a cluster.

use crate::commands::time;
use crate::output::failure::Failure;
use crate::output::{Output, to_json};
use crate::process::secrets;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use clap::{Args, Subcommand};
use quorate_node::SystemClock;
use quorate_types::{Clock, UserName};
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const EXAMPLES: &str = "\
Nodes accept tokens that are signed with a key from auth.jwks_file. The signer can be an identity provider,
or you with your own key. These commands do not connect to a node.

Examples:
  quorate token keys --key-file issuer.pem --jwks-file jwks.json     create a key and its public key set
  quorate token create --key-file issuer.pem --issuer ops --audience quorate --subject ann --role clerk --valid 8h > ann.token
  quorate token show ann.token
  quorate publish orders hello --token-file ann.token --ca ca.crt";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum TokenCommand {
    /// Create a signing key (Ed25519) and its public key set.
    ///
    /// Nodes verify tokens with the public key set.
    Keys {
        /// New file for the private key (PEM).
        #[arg(long, value_name = "PATH")]
        key_file: PathBuf,
        /// New file for the public key set (JWKS).
        #[arg(long, value_name = "PATH")]
        jwks_file: PathBuf,
    },
    /// Sign a token and print it.
    Create(Create),
    /// Print a token's claims without verifying it.
    Show {
        /// File that contains the token.
        #[arg(value_name = "PATH")]
        token_file: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// File that contains the signing key (PEM, Ed25519).
    #[arg(long, value_name = "PATH")]
    key_file: PathBuf,
    /// Issuer; must match the nodes' auth.jwt_issuer.
    #[arg(long, value_name = "NAME")]
    issuer: String,
    /// Audience; must match the nodes' auth.jwt_audience.
    #[arg(long, value_name = "NAME")]
    audience: String,
    /// Name of the user.
    #[arg(long, value_name = "USER")]
    subject: String,
    /// Role of the user; may be repeated [default: the roles stored in the cluster].
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// How long the token is valid.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = quorate_client::syntax::parse_duration)]
    valid: Duration,
}

/// The result of `token keys`.
#[derive(Serialize)]
struct KeyFiles<'a> {
    key_file: &'a Path,
    jwks_file: &'a Path,
}

/// The claims of a token (RFC 7519 §4.1).
#[derive(Serialize)]
struct Claims<'a> {
    iss: &'a str,
    aud: &'a str,
    sub: &'a str,
    iat: u64,
    exp: u64,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    roles: &'a [String],
}

pub(crate) fn run(command: TokenCommand, output: Output) -> Result<(), Failure> {
    match command {
        TokenCommand::Keys { key_file, jwks_file } => create_keys(&key_file, &jwks_file, output),
        TokenCommand::Create(create) => output.text(sign_token(&create)?),
        TokenCommand::Show { token_file } => show(&secrets::from_file(&token_file)?, output),
    }
}

fn create_keys(key_file: &Path, jwks_file: &Path, output: Output) -> Result<(), Failure> {
    let no_randomness =
        || Failure::Usage("cannot generate a key: no random numbers are available".to_owned());
    let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(|_| no_randomness())?;
    let pair = Ed25519KeyPair::from_pkcs8(document.as_ref()).map_err(|_| no_randomness())?;
    let pem = format!(
        "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n",
        STANDARD.encode(document.as_ref())
    );

    let jwk = Value::from_iter([
        ("kty", "OKP"),
        ("crv", "Ed25519"),
        ("use", "sig"),
        ("alg", "EdDSA"),
        ("kid", &key_id(&pair)),
        ("x", &URL_SAFE_NO_PAD.encode(pair.public_key().as_ref())),
    ]);
    let jwks = format!("{:#}\n", Value::from_iter([("keys", [jwk])]));

    secrets::write_new(key_file, &pem, secrets::PRIVATE).map_err(Failure::cannot_use(key_file))?;
    if let Err(error) = secrets::write_new(jwks_file, &jwks, 0o644) {
        std::fs::remove_file(key_file).map_err(Failure::cannot_use(key_file))?;
        return Err(Failure::cannot_use(jwks_file)(error));
    }

    let text = format!(
        "wrote the signing key to {}, and the public key set for the nodes to {}",
        key_file.display(),
        jwks_file.display()
    );
    output.result(text, &KeyFiles { key_file, jwks_file })
}

/// Returns the key id: a prefix of the public key that is long enough to distinguish the keys of one issuer.
fn key_id(pair: &Ed25519KeyPair) -> String {
    URL_SAFE_NO_PAD.encode(pair.public_key().as_ref().get(..9).unwrap_or_default())
}

fn sign_token(create: &Create) -> Result<String, Failure> {
    let user = UserName::parse(&create.subject).map_err(|error| Failure::Usage(error.to_string()))?;
    let pair = read_signing_key(&create.key_file)?;
    let now_seconds = SystemClock.now().get() / 1_000;

    let id = key_id(&pair);
    let header = BTreeMap::from([("alg", "EdDSA"), ("typ", "JWT"), ("kid", &id)]);
    let claims = Claims {
        iss: &create.issuer,
        aud: &create.audience,
        sub: user.as_str(),
        iat: now_seconds,
        exp: now_seconds.saturating_add(create.valid.as_secs()),
        roles: &create.roles,
    };

    let parts = [to_json(&header)?, to_json(&claims)?];
    let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes()).as_ref());
    Ok(format!("{message}.{signature}"))
}

fn read_signing_key(path: &Path) -> Result<Ed25519KeyPair, Failure> {
    let pem = secrets::from_file(path)?;
    let body: String = pem.lines().map(str::trim).filter(|line| !line.starts_with("-----")).collect();
    let invalid_key = || {
        Failure::Usage(format!(
            "{} is not an Ed25519 private key in PEM format; create one with `quorate token keys`",
            path.display()
        ))
    };
    let document = STANDARD.decode(body).map_err(|_| invalid_key())?;
    Ed25519KeyPair::from_pkcs8_maybe_unchecked(&document).map_err(|_| invalid_key())
}

fn show(token: &str, output: Output) -> Result<(), Failure> {
    let claims = token.trim().split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    let claims = claims.and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
    let claims =
        claims.ok_or_else(|| Failure::Usage("the file does not contain a JSON Web Token".to_owned()))?;
    let until_ms = claims.get("exp").and_then(Value::as_u64).and_then(|seconds| seconds.checked_mul(1_000));
    let until = until_ms.map(|ms| format!("\nvalid until {}", time::format_seconds(ms))).unwrap_or_default();
    output.result(format!("{claims:#}{until}"), &claims)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_verifies_and_key_file_is_private() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let (key_file, jwks) = (dir.path().join("key.pem"), dir.path().join("jwks.json"));
        create_keys(&key_file, &jwks, Output::new(crate::output::Format::Json)).unwrap();
        assert_eq!(key_file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(
            create_keys(&key_file, &jwks, Output::new(crate::output::Format::Json)).is_err(),
            "existing files must not be overwritten"
        );
        let create = Create {
            key_file: key_file.clone(),
            issuer: "ops".to_owned(),
            audience: "quorate".to_owned(),
            subject: "ann".to_owned(),
            roles: vec!["clerk".to_owned()],
            valid: Duration::from_secs(60),
        };
        let token = sign_token(&create).unwrap();
        let (message, signature) = token.rsplit_once('.').unwrap();
        let public = read_signing_key(&key_file).unwrap().public_key().as_ref().to_vec();
        let key = ring::signature::UnparsedPublicKey::new(&ring::signature::ED25519, public);
        key.verify(message.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).unwrap()).unwrap();
    }
}
