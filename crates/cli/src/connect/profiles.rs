//! The profiles file: named settings for connecting to clusters.
//!
//! A profile names the files that hold secrets and never contains a secret itself, so it is safe to print or share.

use crate::output::failure::Failure;
use crate::output::suggest;
use quorate_node::text_file;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Overrides the location of the file.
pub(crate) const FILE_VARIABLE: &str = "QUORATE_PROFILES_FILE";

/// Permission bits that let the group or other users write to a file.
const WRITABLE_BY_OTHERS: u32 = 0o022;
/// The permission bit that lets every user read a file.
const READABLE_BY_ALL: u32 = 0o004;

/// How to connect to one cluster. Each field corresponds to the option of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    /// The value of `--nodes`.
    pub(crate) nodes: Vec<String>,
    /// The value of `--vhost`.
    pub(crate) vhost: Option<String>,
    /// The value of `--ca`.
    pub(crate) ca: Option<PathBuf>,
    /// The value of `--cert`.
    pub(crate) cert: Option<PathBuf>,
    /// The value of `--cert-key`.
    pub(crate) cert_key: Option<PathBuf>,
    /// The value of `--user`.
    pub(crate) user: Option<String>,
    /// The value of `--password-file`.
    pub(crate) password_file: Option<PathBuf>,
    /// The value of `--token-file`.
    pub(crate) token_file: Option<PathBuf>,
    /// The value of `--insecure`.
    #[serde(default)]
    pub(crate) insecure: bool,
}

/// The content of the profiles file.
#[derive(Debug)]
pub(crate) struct Profiles {
    /// The location of the file.
    pub(crate) path: PathBuf,
    /// The profiles in the file.
    pub(crate) by_name: BTreeMap<String, Profile>,
}

impl Profiles {
    /// Reads the user's profiles. A missing file contains no profiles.
    pub(crate) fn load() -> Result<Self, Failure> {
        let path = file_path()?;
        let text = read(&path)?;
        let mut by_name = parse(&text).map_err(|why| invalid(&path, &why))?;
        for (name, profile) in &mut by_name {
            profile.check().map_err(|why| invalid(&path, &format!("profile `{name}` {why}")))?;
            profile.resolve_paths(path.parent().unwrap_or(Path::new("")));
        }
        Ok(Self { path, by_name })
    }

    /// Finds a profile, or fails with a usage error.
    pub(crate) fn get(&self, name: &str) -> Result<&Profile, Failure> {
        self.by_name.get(name).ok_or_else(|| {
            let names: Vec<String> = self.by_name.keys().cloned().collect();
            let (path, hint) = (self.path.display(), suggest::alternatives("profile", name, &names));
            Failure::Usage(format!("profile `{name}` does not exist in {path}; {hint}"))
        })
    }
}

impl Profile {
    /// The files with secrets that every user of this machine has permission to read.
    pub(crate) fn exposed_secrets(&self) -> impl Iterator<Item = &PathBuf> {
        let secrets = [&self.cert_key, &self.password_file, &self.token_file].into_iter().flatten();
        secrets
            .filter(|path| path.metadata().is_ok_and(|file| file.permissions().mode() & READABLE_BY_ALL != 0))
    }

    fn check(&self) -> Result<(), &'static str> {
        let rules = [
            (self.nodes.is_empty(), "needs at least one address in `nodes`"),
            (self.user.is_some() != self.password_file.is_some(), "needs both `user` and `password_file`"),
            (self.user.is_some() && self.token_file.is_some(), "cannot have both `user` and `token_file`"),
            (self.cert.is_some() != self.cert_key.is_some(), "needs both `cert` and `cert_key`"),
            (self.cert.is_some() && self.ca.is_none(), "needs `ca` to use `cert`"),
        ];
        rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Err(why))
    }

    /// Expands `~/`, and makes relative paths independent of the working directory.
    fn resolve_paths(&mut self, directory: &Path) {
        let paths =
            [&mut self.ca, &mut self.cert, &mut self.cert_key, &mut self.password_file, &mut self.token_file];
        for path in paths.into_iter().flatten() {
            *path = match (path.strip_prefix("~"), std::env::home_dir()) {
                (Ok(rest), Some(home)) => home.join(rest),
                _ => directory.join(&*path),
            };
        }
    }
}

/// Parses the text of a profiles file. The error does not quote the text, which may contain a password by mistake.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, Profile>, String> {
    toml::from_str(text).map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let why = match error.message() {
            // These messages quote the value.
            message if message.starts_with("invalid type") || message.starts_with("invalid value") => {
                "the value has the wrong type, or is outside a [profile] section"
            }
            message => message,
        };
        format!("line {}: {why}", before.matches('\n').count() + 1)
    })
}

fn file_path() -> Result<PathBuf, Failure> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = || variable("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config")));
    variable(FILE_VARIABLE)
        .or_else(|| Some(directory()?.join("quorate").join("profiles.toml")))
        .ok_or_else(|| Failure::Usage(format!("cannot find the profiles file: set HOME or {FILE_VARIABLE}")))
}

fn read(path: &Path) -> Result<String, Failure> {
    let unreadable = Failure::cannot_read(path);
    let file = match std::fs::File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(String::new()),
        opened => opened.map_err(unreadable)?,
    };
    if file.metadata().map_err(unreadable)?.permissions().mode() & WRITABLE_BY_OTHERS != 0 {
        let why = "other users can change it, and could send your password to their own server";
        return Err(invalid(path, &format!("{why}; run `chmod 600 {}`", path.display())));
    }
    text_file::read_from(file).map_err(unreadable)
}

fn invalid(path: &Path, why: &str) -> Failure {
    Failure::Usage(format!("cannot use {}: {why}", path.display()))
}
