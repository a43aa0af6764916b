//! `cargo xtask freeze`: writes the files of this release to `tests/frozen`.

use crate::workspace::{Build, command, execute, root};
use std::path::Path;
use std::{fs, io};

/// Gives the new folder to the tests that write it.
const FOLDER_VARIABLE: &str = "QUORATE_FREEZE";

/// The arguments of cargo, in order. With `--tests`, cargo ignores `--test e2e`. The digests are last, because they cover the other files.
const STEPS: [&str; 3] = [
    "test --workspace --tests -- --ignored freeze_",
    "test --workspace --test e2e -- --ignored freeze_",
    "test --workspace --test tidy -- --ignored seal_release",
];

/// Fails if the release has files already, so that it cannot replace them.
pub(crate) fn run() -> io::Result<()> {
    let version = env!("CARGO_PKG_VERSION");
    let folder = root().canonicalize()?.join("tests/frozen").join(version);

    if folder.exists() {
        let problem = format!("release {version} is frozen already: set a new version in Cargo.toml");
        return Err(io::Error::other(problem));
    }

    fs::create_dir(&folder)?;
    if let Err(error) = write_files(&folder) {
        fs::remove_dir_all(&folder)?;
        return Err(error);
    }

    println!("The files of release {version} are in tests/frozen. Commit them.");
    Ok(())
}

fn write_files(folder: &Path) -> io::Result<()> {
    Build::Test.compile()?;

    for step in STEPS {
        execute(command("cargo").args(step.split(' ')).env(FOLDER_VARIABLE, folder))?;
    }
    Ok(())
}
