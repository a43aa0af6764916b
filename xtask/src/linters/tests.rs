//! Tests the selection of files in a small repository.

use super::files::{self, git};
use super::language::{self, Language};
use crate::workspace::execute;
use std::path::{Path, PathBuf};
use std::{env, fs, process};

/// A temporary directory with files.
struct Tree(PathBuf);

impl Tree {
    fn new(name: &str, files: &[(&str, &str)]) -> Self {
        let root = env::temp_dir().join(format!("quorate-linters-{name}-{}", process::id()));

        for (path, text) in files {
            fs::create_dir_all(files::directory_of(&root.join(path))).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
        Self(root)
    }

    fn list(&self) -> Vec<PathBuf> {
        files::list(&self.0, &self.0.join("target")).unwrap()
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

#[test]
fn files_are_listed_unless_ignored_or_deleted() {
    if git(Path::new(".")).arg("--version").output().is_err() {
        println!("SKIPPED: git is missing");
        return;
    }

    let files = [
        (".gitignore", "/target\nnode_modules/\n"),
        ("a b/new.py", ""),
        ("deleted.py", ""),
        ("node_modules/forced.js", ""),
        ("node_modules/ignored.js", ""),
    ];
    let tree = Tree::new("list", &files);
    assert_eq!(
        tree.list(),
        [".gitignore", "a b/new.py", "deleted.py"].map(Path::new),
        "without a repository"
    );

    execute(git(&tree.0).args(["init", "--quiet"])).unwrap();
    execute(git(&tree.0).args(["add", "--force", "deleted.py", "node_modules/forced.js"])).unwrap();
    fs::remove_file(tree.0.join("deleted.py")).unwrap();
    assert_eq!(tree.list(), [".gitignore", "a b/new.py", "node_modules/forced.js"].map(Path::new));
}

#[test]
fn language_follows_from_the_extension_or_the_shebang() {
    let cases = [
        ("a.py", "", Some(Language::Python)),
        ("a.go", "", Some(Language::Go)),
        ("A.java", "", Some(Language::Java)),
        ("a.js", "", Some(Language::JavaScript)),
        ("a.mjs", "", Some(Language::JavaScript)),
        ("a.sh", "", Some(Language::Shell)),
        ("install", "#!/bin/sh -e\n", Some(Language::Shell)),
        ("run-0.2", "#!/usr/bin/env -S bash -eu\n", Some(Language::Shell)),
        ("report", "#!/usr/bin/env python3\n", Some(Language::Python)),
        ("lib.rs", "#![no_std]\n// sh\n", None),
        ("notes", "Start with\n#!/bin/sh\n", None),
    ];
    let tree = Tree::new("language", &cases.map(|(name, text, _)| (name, text)));

    for (name, _, expected) in cases {
        let groups = language::classify(&tree.0, &[Path::new(name)]).unwrap();

        assert_eq!(groups.into_keys().next(), expected, "{name}");
    }
}

#[test]
fn file_belongs_to_the_nearest_project() {
    let manifests = ["a/pom.xml", "a/b/pom.xml"].map(PathBuf::from);
    let project_of = |file| files::project_of(Path::new(file), "pom.xml", &manifests);

    assert_eq!(project_of("a/b/src/A.java"), Some(Path::new("a/b")));
    assert_eq!(project_of("a/c/A.java"), Some(Path::new("a")));
    assert_eq!(project_of("c/A.java"), None);
}
