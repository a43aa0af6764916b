//! Checks JavaScript with Oxlint.

use super::SETTINGS;
use crate::tools::NODE;
use crate::workspace::{self, command, execute};
use std::io;
use std::path::Path;

pub(super) fn check(files: &[&Path]) -> io::Result<()> {
    NODE.require()?;
    workspace::install_node_packages(SETTINGS)?;

    let mut oxlint = command(workspace::root().join(SETTINGS).join("node_modules/.bin/oxlint"));
    oxlint.args(["--config=.oxlintrc.json", "--disable-nested-config", "--no-ignore", "--deny-warnings"]);
    execute(oxlint.args(files))
}
