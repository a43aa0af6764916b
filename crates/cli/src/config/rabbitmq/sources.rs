//! Finds the parts of RabbitMQ's configuration, and merges them in RabbitMQ's order.

use super::syntax::{self, Setting};
use super::variable;
use crate::output::config_failure::ConfigFailure;
use quorate_node::text_file;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// A place of RabbitMQ's files: the variable that names it, and its default.
struct Location {
    variable: &'static str,
    default: &'static str,
}

const MAIN_FILE: Location = Location { variable: "RABBITMQ_CONFIG_FILE", default: "/etc/rabbitmq/rabbitmq" };
const DIRECTORY: Location = Location { variable: "RABBITMQ_CONFIG_FILES", default: "/etc/rabbitmq/conf.d" };
const ADVANCED_FILE: Location =
    Location { variable: "RABBITMQ_ADVANCED_CONFIG_FILE", default: "/etc/rabbitmq/advanced.config" };
const ARGUMENTS_VARIABLE: &str = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS";

/// The extensions of files with lines of `key = value`, and of those with Erlang terms.
const CONF: &str = "conf";
const ERLANG: &str = "config";

/// The settings of RabbitMQ, by their keys in `rabbitmq.conf`.
#[derive(Default)]
pub(super) struct RabbitMqConfig {
    settings: BTreeMap<String, String>,
    /// The files that were read.
    pub(super) files: Vec<PathBuf>,
}

/// Whether this node has any place to look for RabbitMQ's configuration.
pub(super) fn exist(is_container: bool) -> bool {
    [MAIN_FILE, DIRECTORY, ADVANCED_FILE].iter().any(|location| location.path(is_container).is_some())
        || variable(ARGUMENTS_VARIABLE).is_some()
}

impl RabbitMqConfig {
    /// A missing file is no error, as in RabbitMQ.
    pub(super) fn read(is_container: bool) -> Result<Self, ConfigFailure> {
        let files = find_files(is_container)?;

        let mut settings = Vec::new();
        for path in &files {
            settings.extend(read_file(path)?);
        }
        settings.extend(syntax::scan_erlang(&variable(ARGUMENTS_VARIABLE).unwrap_or_default()));

        let settings = settings.into_iter().map(|Setting { key, value }| (key, value)).collect();
        Ok(Self { settings, files })
    }

    /// Returns a value, with the environment variables that it mentions.
    pub(super) fn get(&self, key: &str) -> Result<Option<String>, ConfigFailure> {
        let Some(value) = self.settings.get(key) else { return Ok(None) };

        syntax::substitute(value, variable)
            .map(Some)
            .map_err(|name| ConfigFailure::rabbitmq(key, format!("the variable {name} is not set")))
    }

    /// The settings whose keys have a prefix, as written.
    pub(super) fn starting_with(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        let settings = self.settings.iter().map(|(key, value)| (key.as_str(), value.as_str()));

        settings.filter(move |(key, _)| key.starts_with(prefix))
    }
}

impl Location {
    /// Outside a container, the default paths belong to a RabbitMQ on the same machine.
    fn path(&self, is_container: bool) -> Option<PathBuf> {
        variable(self.variable).map(PathBuf::from).or_else(|| is_container.then(|| self.default.into()))
    }
}

/// A later file overrides an earlier one.
fn find_files(is_container: bool) -> Result<Vec<PathBuf>, ConfigFailure> {
    let mut files = Vec::new();

    if let Some(main) = MAIN_FILE.path(is_container) {
        files.extend([main.with_added_extension(CONF), main.with_added_extension(ERLANG), main]);
    }
    if let Some(path) = DIRECTORY.path(is_container) {
        let directory = path.parent().filter(|_| path.ends_with("*.conf")).unwrap_or(&path);
        let unreadable = |source| ConfigFailure::Unreadable { path: directory.to_owned(), source };
        files.extend(list_directory(directory).map_err(unreadable)?);
    }
    files.extend(ADVANCED_FILE.path(is_container));

    // A file that this user cannot reach may exist, so its read must fail.
    files.retain(|path| match fs::metadata(path) {
        Ok(metadata) => metadata.is_file(),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    });
    Ok(files)
}

fn list_directory(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if !directory.is_dir() {
        return Ok(vec![directory.to_owned()]);
    }

    let mut files: Vec<PathBuf> =
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    files.retain(|path| has_extension(path, CONF));
    files.sort();
    Ok(files)
}

fn read_file(path: &Path) -> Result<Vec<Setting>, ConfigFailure> {
    let text = text_file::read(path)
        .map_err(|source| ConfigFailure::Unreadable { path: path.to_owned(), source })?;
    if has_extension(path, ERLANG) {
        return Ok(syntax::scan_erlang(&text));
    }

    // The line itself can have a password.
    syntax::parse_conf(&text).map_err(|line| ConfigFailure::Syntax {
        path: path.to_owned(),
        message: format!("line {line} must have the form `key = value`"),
    })
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}
