//! Starts a node in the place of RabbitMQ's container, whose users mount directories of any owner, and RabbitMQ's own files.

use super::Settings;
use super::volumes::mount_points;
use crate::output::failure::Failure;
use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The directories from which RabbitMQ reads its settings.
const RABBITMQ_DIRECTORIES: [&str; 2] = ["/etc/rabbitmq", "/etc/rabbitmq/conf.d"];

/// The container's runtime mounts files here, and users mount the files of their system.
const SYSTEM_PATHS: [&str; 11] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/sbin",
    "/usr",
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
    "/etc/localtime",
    "/etc/timezone",
];

/// Replaces this process with one of the user in the setting `run_as`. Returns `Ok` only if that is not necessary.
pub(crate) fn leave_root(settings: &Settings) -> Result<(), Failure> {
    let Some(id) = settings.effective.run_as.filter(|id| *id != 0 && rustix::process::geteuid().is_root())
    else {
        return Ok(());
    };

    // A network file system can refuse a new owner, and still be writable. If it is not, the node says so.
    hand_over(&settings.data_dir, id).ok();
    let error = env::current_exe().map_or_else(
        |error| error,
        |program| Command::new(program).args(env::args_os().skip(1)).uid(id).gid(id).exec(),
    );

    Err(Failure::Usage(format!(
        "cannot change from root to user {id} ({error}): start the container with `--user {id}:{id}`"
    )))
}

/// Names each mounted file that no setting mentions. `config` is the node's own file, and `inherited` are RabbitMQ's files that the
/// node has read.
pub(crate) fn warn_about_ignored_files(settings: &Settings, config: Option<&Path>, inherited: &[PathBuf]) {
    for path in inherited {
        tracing::warn!(
            "only the definitions file and the first user are taken from {}: for other settings, use the variables of `quorate serve --help`",
            path.display()
        );
    }
    if settings.effective.data_volumes.is_none() {
        return;
    }
    let mentioned = toml::to_string(&settings.effective).unwrap_or_default();

    let listed =
        RABBITMQ_DIRECTORIES.into_iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let files: BTreeSet<PathBuf> = listed.chain(mount_points()).filter(|path| path.is_file()).collect();

    for path in files {
        let is_used = Some(path.as_path()) == config
            || inherited.contains(&path)
            || Some(&path) == settings.node.definitions_file.as_ref()
            || mentioned.contains(&*path.to_string_lossy())
            || settings.node.links.secrets_dir.as_ref().is_some_and(|secrets| path.starts_with(secrets));

        if !is_used && !SYSTEM_PATHS.iter().any(|system| path.starts_with(system)) {
            tracing::warn!("ignoring the mounted file {}: {}", path.display(), replacement_of(&path));
        }
    }
}

fn replacement_of(path: &Path) -> String {
    if path.extension().is_some_and(|extension| extension == "json") {
        format!("to load it as definitions, set QUORATE_DEFINITIONS_FILE={}", path.display())
    } else if path.ends_with("enabled_plugins") {
        "Quorate has no plugins, and its features are always on".to_owned()
    } else {
        "use the variables of `quorate serve --help`, such as QUORATE_DEFINITIONS_FILE for `load_definitions`"
            .to_owned()
    }
}

/// Changes no file outside the data directory, because RabbitMQ may need its files again.
fn hand_over(data_dir: &Path, id: u32) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    let data_dir = &fs::canonicalize(data_dir)?;
    change_owner(data_dir, id)?;

    // The user must be able to pass through the volume.
    let Some(volume) = data_dir.parent() else { return Ok(()) };
    if fs::metadata(volume)?.mode() & 0o001 == 0 {
        lchown(volume, Some(id), None)?;
    }
    Ok(())
}

/// Follows no symbolic link.
fn change_owner(path: &Path, id: u32) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            change_owner(&entry?.path(), id)?;
        }
    }
    lchown(path, Some(id), Some(id))
}
