//! `cargo xtask linters`: checks the files in other languages than Rust, except the [exempt](exemptions) ones.

mod exemptions;
mod files;
mod go;
mod java;
mod javascript;
mod language;
mod python;
mod shell;
#[cfg(test)]
mod tests;

use crate::workspace;
use language::Language;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The directory with the list of exempt files, and with the pinned versions of the linters.
const SETTINGS: &str = ".ci/linters";

/// Fails if a linter has found a problem or cannot run. A failed language does not stop the others.
pub(crate) fn run() -> io::Result<()> {
    let root = workspace::root();
    let all_files = files::list(&root, &work_directory()?)?;
    let list = fs::read_to_string(root.join(exemptions::LIST))?;
    let new_files = exemptions::subtract(&list, &all_files).map_err(io::Error::other)?;

    let mut failed = Vec::new();
    for (language, files) in language::classify(&root, &new_files)? {
        println!("{language:?}: checking {} file(s)", files.len());

        if let Err(error) = check(language, &files, &all_files) {
            eprintln!("error: {error}");
            failed.push(format!("{language:?}"));
        }
    }

    if !failed.is_empty() {
        return Err(io::Error::other(format!("the checks of {} have failed", failed.join(", "))));
    }
    println!("All files are exempt or have passed");
    Ok(())
}

fn check(language: Language, files: &[&Path], all_files: &[PathBuf]) -> io::Result<()> {
    match language {
        Language::Python => python::check(files),
        Language::Go => go::check(files, all_files),
        Language::Java => java::check(files, all_files),
        Language::JavaScript => javascript::check(files),
        Language::Shell => shell::check(files),
    }
}

/// The directory for installed linters, their caches and their output.
fn work_directory() -> io::Result<PathBuf> {
    Ok(workspace::target_directory()?.join("linters"))
}

/// Returns the first error. Unlike `?`, this lets all checks run, so that the user sees all findings at once.
fn all_passed(results: Vec<io::Result<()>>) -> io::Result<()> {
    results.into_iter().collect()
}
