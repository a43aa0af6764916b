//! Every variant of a stored enum, and every setting, is either that of a release or names a newer version of the state machine.
//! Without that version, a node would send it to replicas that cannot read it.
//!
//! Each release has a list, with one line for each variant and its position, and one for each setting and its values.

use crate::source::{Source, Violation};
use anyhow::{Context, Result};
use quorate_machine::{ADDED_VARIANTS, Machine};
use quorate_topology::{Setting, table};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use syn::visit::{self, Visit};
use syn::{ItemEnum, Meta};

/// The file in the folder of a release.
const FILE: &str = "variants.txt";
/// Begins the first line of that file.
const VERSION_PREFIX: &str = "version ";

/// The crates whose types the state machine stores, sends or hashes.
const CRATES: [&str; 3] = ["types", "topology", "machine"];

/// A variant or a setting.
struct Item {
    /// Its line in a list.
    line: String,
    /// The enum, or `setting`. An enum that a release lacks is only reached through a newer variant.
    owner: String,
    since: u32,
}

/// Compares the tree with the list of each release.
pub fn check(sources: &[Source]) -> Result<Vec<Violation>> {
    let items = items(sources, ADDED_VARIANTS);
    let mut violations = Vec::new();

    for release in quorate_fuzz::frozen_releases() {
        let path = release.join(FILE);
        let problems = compare(&fs::read_to_string(&path)?, &items)?;
        violations.extend(problems.into_iter().map(|message| Violation {
            path: path.clone(),
            line: 1,
            message,
        }));
    }
    Ok(violations)
}

/// Writes the list of this tree.
pub fn freeze(sources: &[Source], release: &Path) -> Result<()> {
    Ok(fs::write(release.join(FILE), format_list(Machine::VERSION, &items(sources, ADDED_VARIANTS)))?)
}

fn format_list(version: u32, items: &[Item]) -> String {
    let lines: String = items.iter().map(|item| format!("{}\n", item.line)).collect();

    format!("{VERSION_PREFIX}{version}\n{lines}")
}

fn compare(list: &str, items: &[Item]) -> Result<Vec<String>> {
    let mut lines = list.lines();
    let version = lines.next().and_then(|line| line.strip_prefix(VERSION_PREFIX)).context("no version")?;
    let version: u32 = version.parse()?;

    let mut released = BTreeSet::from_iter(lines);
    let owners = BTreeSet::from_iter(released.iter().filter_map(|line| line.split(' ').next()));
    let mut problems = Vec::new();

    for Item { line, since, .. } in items.iter().filter(|item| owners.contains(item.owner.as_str())) {
        match (released.remove(line.as_str()), *since > version) {
            (true, true) => problems.push(format!("`{line}` is released, so it cannot need version {since}")),
            (false, false) => problems.push(format!(
                "`{line}` is new: give it a version above {version}, in ADDED_VARIANTS or as `since` in the table of settings"
            )),
            _ if *since > Machine::VERSION => problems.push(format!("`{line}` needs a Machine::VERSION of {since}")),
            _ => {}
        }
    }

    problems.extend(
        released.iter().map(|line| format!("`{line}` is released: do not remove, rename, move or change it")),
    );
    Ok(problems)
}

fn items(sources: &[Source], added: &[(&str, &str, u32)]) -> Vec<Item> {
    let mut enums = StoredEnums::default();
    for source in sources.iter().filter(|source| CRATES.contains(&source.krate.as_str())) {
        source.shipped.iter().for_each(|item| enums.visit_item(item));
    }

    let mut items = Vec::new();
    for (name, variants) in enums.0 {
        for (position, variant) in variants {
            let listed = added.iter().find(|added| added.0 == name && added.1 == variant);
            let since = listed.map_or(Machine::VERSION_FIRST, |added| added.2);
            items.push(Item { line: format!("{name} {position} {variant}"), owner: name.clone(), since });
        }
    }

    items.extend(table::ALL.iter().map(|Setting { key, kind, types, since, .. }| Item {
        line: format!("setting {key} {kind:?} {types:?}"),
        owner: "setting".to_owned(),
        since: *since,
    }));
    items
}

/// The variants of the enums that derive `Serialize`, with their positions.
#[derive(Default)]
struct StoredEnums(BTreeMap<String, BTreeSet<(usize, String)>>);

impl Visit<'_> for StoredEnums {
    fn visit_item_enum(&mut self, item: &ItemEnum) {
        let is_stored = item.attrs.iter().any(|attribute| {
            matches!(&attribute.meta, Meta::List(list) if list.path.is_ident("derive") && list.tokens.to_string().contains("Serialize"))
        });

        if is_stored {
            let variants = item.variants.iter().map(|variant| variant.ident.to_string()).enumerate();
            self.0.entry(item.ident.to_string()).or_default().extend(variants);
        }
        visit::visit_item_enum(self, item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(variants: &str, added: &[(&str, &str, u32)]) -> Vec<String> {
        let items_of = |variants: &str, added| {
            let text = format!("#[derive(Clone, Serialize)] enum Op {{ {variants} }}");
            items(&[Source::snippet("machine", "op.rs", &text)], added)
        };
        let mut released = items_of("Tick, Pull", &[]);
        released.retain(|item| item.owner == "Op");

        compare(&format_list(Machine::VERSION - 1, &released), &items_of(variants, added))
            .expect("a valid list")
    }

    #[test]
    fn new_variant_needs_a_version_that_no_release_has() {
        assert!(problems("Tick, Pull, Push", &[])[0].starts_with("`Op 2 Push` is new"));
        assert_eq!(problems("Tick, Pull, Push", &[("Op", "Push", Machine::VERSION - 1)]).len(), 1);
        assert_eq!(problems("Tick, Pull, Push", &[("Op", "Push", Machine::VERSION + 1)]).len(), 1);
        assert_eq!(problems("Tick, Pull, Push", &[("Op", "Push", Machine::VERSION)]), [""; 0]);
    }

    #[test]
    fn released_variant_keeps_its_position_and_its_version() {
        assert_eq!(problems("Tick, Pull", &[]), [""; 0]);
        assert_eq!(problems("Tick", &[]).len(), 1);
        assert_eq!(problems("Pull, Tick", &[]).len(), 4);
        assert_eq!(problems("Tick, Pull", &[("Op", "Pull", Machine::VERSION)]).len(), 1);
    }
}
