//! Checks Python with ruff, and outside tests also with mypy.

use super::files::{directory_of, group};
use super::{SETTINGS, all_passed, work_directory};
use crate::tools::PYTHON;
use crate::workspace::{self, command, execute};
use std::io;
use std::path::Path;

pub(super) fn check(files: &[&Path]) -> io::Result<()> {
    PYTHON.require()?;
    let environment = work_directory()?.join("python");
    workspace::install_python_environment(SETTINGS, &environment)?;

    let ruff = environment.join("bin/ruff");
    all_passed(vec![
        execute(command(&ruff).args(["check", "--config=ruff.toml"]).args(files)),
        execute(command(&ruff).args(["format", "--config=ruff.toml", "--diff"]).args(files)),
        check_types(&environment.join("bin/mypy"), files),
    ])
}

fn check_types(mypy: &Path, files: &[&Path]) -> io::Result<()> {
    let typed_files = Vec::from_iter(files.iter().copied().filter(|file| !is_test(file)));
    if typed_files.is_empty() {
        return Ok(());
    }

    // This environment has the libraries that the examples import.
    let python = workspace::install_python_packages()?;
    let cache = work_directory()?.join("mypy-cache");
    let mut results = Vec::new();

    // One run cannot have two modules of the same name, such as two files `example.py`.
    for neighbours in group(&typed_files, directory_of).into_values() {
        let mut run = command(mypy);
        run.arg("--config-file").arg(Path::new(SETTINGS).join("mypy.ini"));
        run.arg("--python-executable").arg(&python).arg("--cache-dir").arg(&cache);

        results.push(execute(run.args(neighbours)));
    }
    all_passed(results)
}

fn is_test(file: &Path) -> bool {
    directory_of(file).iter().any(|name| name == "tests")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_below_a_directory_of_tests_need_no_annotations() {
        assert!(is_test(Path::new("tests/python/support/new.py")));
        assert!(is_test(Path::new("examples/python/tests/test_new.py")));
        assert!(!is_test(Path::new("examples/python/contests.py")));
        assert!(!is_test(Path::new("tools/tests")));
    }
}
