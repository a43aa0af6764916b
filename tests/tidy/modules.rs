//! Enforces the dependency order of the folders in the crates `broker`, `cli` and `dashboard`. Without it, any module could import
//! any other, and none could be understood alone.

use crate::source::{Scope, Source, Violation};
use syn::visit::{self, Visit};
use syn::{Path, UseTree};

/// The folders in `src` of each crate, lowest first. A folder may use those before it.
const FOLDERS: &[(&str, &[&str])] = &[
    (
        "broker",
        &[
            "config",
            "environment",
            "observe",
            "net",
            "cluster",
            "message",
            "limits",
            "vhost",
            "data",
            "leader",
            "messaging",
            "admin",
            "api",
            "peers",
            "web",
            "lifecycle",
        ],
    ),
    ("cli", &["output", "process", "config", "connect", "commands", "app", "main.rs"]),
    ("dashboard", &["view", "monitor", "diagnosis", "visit", "pages", "actions", "server"]),
];

/// Reports imports from higher folders, and folders that are not in [`FOLDERS`].
pub fn folders_are_in_order(source: &Source) -> Vec<Violation> {
    let of_crate = FOLDERS.iter().find(|(krate, _)| source.krate == *krate);
    let Some((krate, folders)) = of_crate.filter(|_| source.scope == Scope::Shipped && !source.is_lib())
    else {
        return Vec::new();
    };
    let folder =
        source.path.strip_prefix(format!("crates/{krate}/src")).ok().and_then(|path| path.iter().next());
    let folder = folder.map(|folder| folder.to_string_lossy().into_owned()).unwrap_or_default();
    let Some(own) = folders.iter().position(|known| *known == folder) else {
        return vec![
            source.violation(1, format!("{folder} is not a folder of this crate: see tests/tidy/modules.rs")),
        ];
    };
    let mut imports = Imports(Vec::new());
    source.shipped.iter().for_each(|item| imports.visit_item(item));
    let upwards = imports.0.into_iter().filter(|(_, name)| folders[own + 1..].contains(&name.as_str()));
    upwards.map(|(line, name)| source.violation(line, format!("{folder} must not use {name}"))).collect()
}

/// Collects the first module name of each `crate::` path, with its line number.
struct Imports(Vec<(usize, String)>);

impl Imports {
    fn add(&mut self, name: &syn::Ident) {
        self.0.push((name.span().start().line, name.to_string()));
    }

    fn add_tree(&mut self, tree: &UseTree) {
        match tree {
            UseTree::Path(path) => self.add(&path.ident),
            UseTree::Name(name) => self.add(&name.ident),
            UseTree::Rename(rename) => self.add(&rename.ident),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.add_tree(tree)),
            UseTree::Glob(_) => {}
        }
    }
}

impl<'ast> Visit<'ast> for Imports {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        if let UseTree::Path(path) = &item.tree
            && path.ident == "crate"
        {
            self.add_tree(&path.tree);
        }
    }

    fn visit_path(&mut self, path: &'ast Path) {
        let mut names = path.segments.iter().map(|segment| &segment.ident);
        if names.next().is_some_and(|first| first == "crate")
            && let Some(name) = names.next()
        {
            self.add(name);
        }
        visit::visit_path(self, path);
    }
}

#[test]
fn import_from_a_higher_folder_is_reported() {
    let count = |path: &str, text: &str| {
        folders_are_in_order(&Source::snippet("broker", &format!("crates/broker/src/{path}"), text)).len()
    };
    assert_eq!(count("admin/a.rs", "use crate::data::gateway::Gateway;"), 0);
    assert_eq!(count("data/a.rs", "use crate::admin::Service;"), 1);
    assert_eq!(count("data/a.rs", "use crate::{admin::Service, config::Config, lifecycle};"), 2);
    assert_eq!(count("cluster/a.rs", "fn f() { crate::leader::run(); }"), 1);
    assert_eq!(count("cluster/a.rs", "#[cfg(test)] mod tests { use crate::leader::run; }"), 0);
    assert_eq!(count("other/a.rs", ""), 1);
    assert_eq!(count("lib.rs", "mod admin;"), 0);
}
