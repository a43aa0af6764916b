//! Limits where `VhostState` has methods. Each of them can reach every table of a virtual host, so a rule that concerns one queue
//! or topic belongs to that type instead.

use crate::source::{Scope, Source, Violation};
use syn::{Item, Type};

/// The number of files that have such methods. Lower it when a file no longer needs them.
const FILES_MAX: usize = 47;

/// A method in these folders could also change the private fields of a queue or topic.
const PRIVATE_FOLDERS: &[&str] = &["crates/machine/src/vhost/queue", "crates/machine/src/vhost/topic"];

/// Reports `impl VhostState` in too many files, or in the folder of a queue or topic.
pub fn check(sources: &[Source]) -> Vec<Violation> {
    let files: Vec<&Source> = sources.iter().filter(|source| implements_vhost_state(source)).collect();
    let mut violations = Vec::new();

    for source in &files {
        if PRIVATE_FOLDERS.iter().any(|folder| source.path.starts_with(folder)) {
            violations.push(source.violation(1, "`impl VhostState` must stay outside of this folder"));
        }
    }
    if let Some(last) = files.get(FILES_MAX) {
        let count = files.len();
        let what = format!(
            "{count} files have `impl VhostState`; the limit is {FILES_MAX}: move methods to the type that they concern"
        );
        violations.push(last.violation(1, what));
    }
    violations
}

fn implements_vhost_state(source: &Source) -> bool {
    let is_impl = |item: &Item| {
        let Item::Impl(block) = item else { return false };
        let Type::Path(implementer) = &*block.self_ty else { return false };

        implementer.path.segments.last().is_some_and(|name| name.ident == "VhostState")
    };

    source.krate == "machine" && source.scope == Scope::Shipped && source.shipped.iter().any(is_impl)
}

#[test]
fn methods_in_too_many_files_or_in_a_private_folder_are_reported() {
    let file = |path: &str| {
        Source::snippet("machine", &format!("crates/machine/src/vhost/{path}"), "impl super::VhostState {}")
    };
    let files = |count: usize| Vec::from_iter((0..count).map(|number| file(&format!("{number}.rs"))));

    assert!(check(&files(FILES_MAX)).is_empty());
    assert_eq!(check(&files(FILES_MAX + 1)).len(), 1);
    assert_eq!(check(&[file("queue/expiry.rs")]).len(), 1);
}
