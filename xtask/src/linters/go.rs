//! Checks Go with `gofmt` and `go vet`.

use super::all_passed;
use super::files::{directory_of, group, project_of};
use crate::tools::GO;
use crate::workspace::{command, execute, read_output, root};
use std::io;
use std::path::{Path, PathBuf};

pub(super) fn check(files: &[&Path], all_files: &[PathBuf]) -> io::Result<()> {
    GO.require()?;
    let mut results = vec![execute(command("gofmt").arg("-d").args(files))];

    for (directory, new_files) in group(files, directory_of) {
        let new_names = Vec::from_iter(new_files.iter().filter_map(|file| file.file_name()?.to_str()));
        let is_in_module = project_of(new_files[0], "go.mod", all_files).is_some();
        let listing = if is_in_module { list_package(directory)? } else { String::new() };
        let package = Vec::from_iter(listing.lines());

        let exempt_names = Vec::from_iter(package.iter().copied().filter(|name| !new_names.contains(name)));
        if exempt_names.len() < package.len() {
            results.push(vet(directory, ".", &exempt_names));
        }

        // `go vet .` skips a file outside any module, and one that a build constraint excludes.
        for name in new_names.iter().filter(|name| !package.contains(name)) {
            results.push(vet(directory, name, &[]));
        }
    }
    all_passed(results)
}

/// Returns the names of the files that Go builds in a directory, with its tests, one per line.
fn list_package(directory: &Path) -> io::Result<String> {
    let lists = ["GoFiles", "CgoFiles", "TestGoFiles", "XTestGoFiles"];
    let template = lists.map(|list| ["{{range .", list, "}}{{println .}}{{end}}"].concat()).concat();

    let mut list = command("go");
    list.args(["list", "-e", "-f", &template, "."]).current_dir(root().join(directory));
    Ok(String::from_utf8_lossy(&read_output(&mut list)?).into_owned())
}

/// `go vet` analyses a whole package, so its findings in exempt files are dropped afterwards.
fn vet(directory: &Path, target: &str, exempt_names: &[&str]) -> io::Result<()> {
    let output = command("go").args(["vet", target]).current_dir(root().join(directory)).output()?;
    let report = String::from_utf8_lossy(&output.stderr);
    if output.status.success() || is_only_about(exempt_names, &report) {
        return Ok(());
    }

    eprintln!("In ./{}:", directory.display());
    problems(&report).filter(|line| !is_about(exempt_names, line)).for_each(|line| eprintln!("{line}"));
    Err(io::Error::other(format!("go vet has failed: {}", output.status)))
}

fn is_only_about(names: &[&str], report: &str) -> bool {
    problems(report).next().is_some() && problems(report).all(|line| is_about(names, line))
}

/// The lines of a report without headings, progress and continuations.
fn problems(report: &str) -> impl Iterator<Item = &str> {
    report.lines().filter(|line| !["#", "go: downloading ", "\t"].iter().any(|start| line.starts_with(start)))
}

/// A compile error starts with `vet:` and never matches, because the package was not analysed.
fn is_about(names: &[&str], line: &str) -> bool {
    line.trim_start_matches("./").split_once(':').is_some_and(|(name, _)| names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_findings_in_exempt_files_are_forgiven() {
        let is_forgiven = |report| is_only_about(&["main.go"], report);

        assert!(is_forgiven("go: downloading example v1.0.0\n# client\nmain.go:3:25: unreachable code\n"));
        assert!(!is_forgiven("main.go:3:25: unreachable code\ndomain.go:4:2: unreachable code\n"));
        assert!(!is_forgiven("# client\nvet: ./main.go:2:13: undefined: x\n"));
        assert!(!is_forgiven(""));
    }
}
