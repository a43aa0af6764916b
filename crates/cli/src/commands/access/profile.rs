//! `quorate profile`: lists the saved connection settings.

use crate::connect::profiles::{Profile, Profiles};
use crate::output::failure::Failure;
use crate::output::{Output, table};
use clap::Subcommand;
use serde::Serialize;

const EXAMPLES: &str = "\
A profile holds the settings for connecting to one cluster. `quorate cluster init` writes one.
Write further profiles to ~/.config/quorate/profiles.toml, or to the file that
QUORATE_PROFILES_FILE names:

  [prod]
  nodes = [\"quorate-1.internal:7411\", \"quorate-2.internal:7411\"]
  ca = \"prod/ca.crt\"
  user = \"ann\"
  password_file = \"prod/password\"

Further keys are vhost, token_file, cert, cert_key and insecure. Paths are relative to the file.
Passwords and tokens stay in their own files. Options on the command line override the profile.

Examples:
  quorate profile list
  quorate topic list --profile prod
  export QUORATE_PROFILE=prod";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum ProfileCommand {
    /// List the profiles in the profiles file.
    List,
}

#[derive(Serialize)]
struct NamedProfile<'a> {
    name: &'a str,
    #[serde(flatten)]
    profile: &'a Profile,
}

pub(crate) fn list(output: Output) -> Result<(), Failure> {
    let Profiles { path, by_name } = Profiles::load()?;
    if by_name.is_empty() && !output.is_json() {
        return output.text(format!("no profiles in {}; see `quorate profile --help`", path.display()));
    }
    let rows = by_name.iter().map(|(name, profile)| row(name, profile)).collect();
    let documents: Vec<_> = by_name.iter().map(|(name, profile)| NamedProfile { name, profile }).collect();
    output.result(table(&["PROFILE", "NODES", "VHOST", "TLS", "LOGIN"], rows), &documents)
}

fn row(name: &str, profile: &Profile) -> Vec<String> {
    let login = match profile {
        Profile { user: Some(user), .. } => format!("user {user}"),
        Profile { token_file: Some(_), .. } => "token".to_owned(),
        Profile { cert: Some(_), .. } => "certificate".to_owned(),
        _ => "-".to_owned(),
    };
    let vhost = profile.vhost.as_deref().unwrap_or("-");
    let tls = if profile.ca.is_some() { "yes" } else { "no" };
    vec![name.to_owned(), profile.nodes.join(","), vhost.to_owned(), tls.to_owned(), login]
}
