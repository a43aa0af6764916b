//! Finds the volume that the user of a container has mounted. Data in any other place is deleted with the container.

use crate::output::config_failure::ConfigFailure;
use std::path::{Path, PathBuf};

/// The data directory within a volume, which may also hold the files of RabbitMQ.
const SUBDIRECTORY: &str = "quorate";
/// Every data directory has one of these files.
const IDENTITY_FILES: [&str; 2] = ["identity", "identity.copy"];

/// The variables with which users of RabbitMQ move its data to another volume.
const RABBITMQ_VARIABLES: [&str; 2] = ["RABBITMQ_MNESIA_DIR", "RABBITMQ_MNESIA_BASE"];

/// Returns the data directory for the settings `data_dir` and `data_volumes`, or `None` if both are empty.
///
/// # Errors
/// [`ConfigFailure::DataInOtherVolume`] if the node would start empty although one of the paths has data.
pub(super) fn find_data_dir(
    given: Option<PathBuf>,
    paths: &[PathBuf],
) -> Result<Option<PathBuf>, ConfigFailure> {
    if paths.is_empty() {
        return Ok(given);
    }
    let mounts = mount_points();
    let mounts = Vec::from_iter(
        mounts.iter().map(PathBuf::as_path).filter(|mount| mount.is_dir() && mount.parent().is_some()),
    );

    let moved = RABBITMQ_VARIABLES.into_iter().filter_map(std::env::var_os).filter_map(|path| {
        Path::new(&path).ancestors().find(|path| mounts.contains(path)).map(Path::to_owned)
    });
    // The last path may be an anonymous volume, so it must stay the last choice.
    let moved = moved.filter(|path| Some(path) != paths.last());
    choose(given, &Vec::from_iter(moved.chain(paths.iter().cloned())), &mounts)
}

/// Returns the data directory of the node in whose container this command runs. `None` outside a container.
pub(super) fn data_dir_from_environment() -> Option<PathBuf> {
    let volumes = std::env::var("QUORATE_DATA_VOLUMES").ok()?;
    let given = std::env::var_os("QUORATE_DATA_DIR").map(PathBuf::from);

    find_data_dir(given, &Vec::from_iter(volumes.split(',').map(PathBuf::from))).ok().flatten()
}

/// Empty on other systems than Linux.
pub(super) fn mount_points() -> Vec<PathBuf> {
    cfg_select! {
        target_os = "linux" => procfs::mounts().into_iter().flatten().map(|mount| mount.fs_file.into()).collect(),
        _ => Vec::new(),
    }
}

fn choose(
    given: Option<PathBuf>,
    paths: &[PathBuf],
    mounts: &[&Path],
) -> Result<Option<PathBuf>, ConfigFailure> {
    let Some(fallback) = paths.last() else { return Ok(None) };

    let volumes = Vec::from_iter(
        paths.iter().flat_map(|path| mounts.iter().copied().filter(|mount| is_volume(mount, path))),
    );
    let chosen = given.unwrap_or_else(|| volumes.first().copied().unwrap_or(fallback).join(SUBDIRECTORY));

    let known = volumes.into_iter().chain(paths.iter().map(PathBuf::as_path));
    let mut places = known.flat_map(|path| [path.join(SUBDIRECTORY), path.to_owned()]);
    match places.find(|place| has_data(place)) {
        Some(found) if !has_data(&chosen) => Err(ConfigFailure::DataInOtherVolume { found, chosen }),
        _ => Ok(Some(chosen)),
    }
}

/// Some users of RabbitMQ mount only the directory of one node, such as `mnesia/rabbit@host`.
fn is_volume(mount: &Path, path: &Path) -> bool {
    mount == path || (mount.parent() == Some(path) && mount.to_string_lossy().contains('@'))
}

pub(super) fn has_data(directory: &Path) -> bool {
    IDENTITY_FILES.iter().any(|name| directory.join(name).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_in_the_first_mounted_path() {
        let paths = ["/own", "/broker/mnesia", "/broker"].map(PathBuf::from);
        let cases = [
            ("/", "/broker/quorate"),
            ("/ /broker/log /broker /own/tmp", "/broker/quorate"),
            ("/ /broker /own", "/own/quorate"),
            ("/ /broker /broker/mnesia", "/broker/mnesia/quorate"),
            ("/ /broker /broker/mnesia/rabbit@a", "/broker/mnesia/rabbit@a/quorate"),
        ];

        for (mounts, expected) in cases {
            let mounts = Vec::from_iter(mounts.split(' ').map(Path::new));
            assert_eq!(choose(None, &paths, &mounts).unwrap(), Some(expected.into()), "{mounts:?}");
        }
    }

    #[test]
    fn new_mount_does_not_hide_existing_data() {
        let root = tempfile::tempdir().unwrap();
        let paths = ["new", "old"].map(|name| root.path().join(name));
        let data_dir = paths[1].join(SUBDIRECTORY);
        std::fs::create_dir_all(&data_dir).unwrap();
        std::fs::write(data_dir.join(IDENTITY_FILES[0]), "").unwrap();

        assert_eq!(choose(None, &paths, &[&paths[1]]).unwrap(), Some(data_dir));
        assert!(choose(None, &paths, &[&paths[0], &paths[1]]).is_err());
        assert!(choose(Some(paths[1].clone()), &paths, &[&paths[1]]).is_err());
    }
}
