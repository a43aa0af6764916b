//! Checks Java with `javac -Xlint:all -Werror`.
//!
//! A warning `[classfile]` means that a library uses annotations that are not on the class path. Add their artifact to
//! `pom.xml`, with the scope `provided`.

use super::files::{directory_of, group, project_of};
use super::language::Language;
use super::{all_passed, work_directory};
use crate::tools::MAVEN;
use crate::workspace::{command, execute, root};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

const CLASSPATH_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath";

pub(super) fn check(files: &[&Path], all_files: &[PathBuf]) -> io::Result<()> {
    MAVEN.require()?;

    let all_paths = all_files.iter().map(PathBuf::as_path);
    let sources =
        Vec::from_iter(all_paths.filter(|file| Language::from_extension(file) == Some(Language::Java)));

    // Outside Maven, the files of a directory are a project without libraries.
    let projects =
        group(&sources, |file| project_of(file, "pom.xml", all_files).unwrap_or(directory_of(file)));
    let mut results = Vec::new();

    for (project, members) in projects {
        let new_files = Vec::from_iter(members.iter().copied().filter(|file| files.contains(file)));
        if !new_files.is_empty() {
            results.push(check_project(project, &members, &new_files));
        }
    }
    all_passed(results)
}

/// javac warns about every source that it reads. So the new files are compiled against the classes of the exempt ones.
fn check_project(project: &Path, members: &[&Path], new_files: &[&Path]) -> io::Result<()> {
    let output = work_directory()?.join("java");
    if output.exists() {
        fs::remove_dir_all(&output)?;
    }
    fs::create_dir_all(&output)?;

    let mut classpath = output.clone().into_os_string();
    for library in resolve_libraries(project, &output)?.split_terminator(':') {
        classpath.push(format!(":{library}"));
    }

    execute(javac(&output).arg("--class-path").arg(&classpath).arg("-Xlint:none").args(members))?;
    execute(
        javac(&output).arg("--class-path").arg(&classpath).args(["-Xlint:all", "-Werror"]).args(new_files),
    )
}

/// Downloads the dependencies of a project, and returns them as a class path.
fn resolve_libraries(project: &Path, output: &Path) -> io::Result<String> {
    let manifest = project.join("pom.xml");
    if !root().join(&manifest).exists() {
        return Ok(String::new());
    }

    let listing = output.join("libraries.txt");
    let mut maven = command("mvn");
    maven.args(["--batch-mode", "--quiet", CLASSPATH_GOAL, "--file"]).arg(manifest);
    execute(maven.arg(format!("-Dmdep.outputFile={}", listing.display())))?;

    fs::read_to_string(listing)
}

fn javac(output: &Path) -> Command {
    let mut javac = command("javac");
    javac.args(["--release", "25", "-d"]).arg(output);
    javac
}
