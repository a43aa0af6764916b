//! Checks shell scripts with ShellCheck.

use super::work_directory;
use crate::tools::MICROMAMBA;
use crate::workspace::{command, execute};
use std::io;
use std::path::{Path, PathBuf};

/// Each release adds checks, so all machines must use the same one.
const VERSION: &str = "0.11.0";

pub(super) fn check(files: &[&Path]) -> io::Result<()> {
    // A script may source an exempt one, which ShellCheck then reads but does not check.
    execute(command(install()?).args(["--norc", "--external-sources", "--source-path=SCRIPTDIR"]).args(files))
}

/// Returns the program. Unless the machine has this version, it comes from conda-forge, because Debian's is older.
fn install() -> io::Result<PathBuf> {
    let environment = work_directory()?.join(format!("shellcheck-{VERSION}"));
    let program = environment.join("bin/shellcheck");

    if let Some(found) = [Path::new("shellcheck"), &program].into_iter().find(|path| has_version(path)) {
        return Ok(found.to_owned());
    }

    MICROMAMBA.require()?;
    let mut create = command("micromamba");
    create.args(["create", "--yes", "--quiet", "--override-channels", "--channel=conda-forge", "--prefix"]);
    execute(create.arg(environment).arg(format!("shellcheck={VERSION}")))?;
    Ok(program)
}

fn has_version(program: &Path) -> bool {
    let output = command(program).arg("--version").output();
    output.is_ok_and(|output| {
        String::from_utf8_lossy(&output.stdout).contains(&format!("version: {VERSION}\n"))
    })
}
