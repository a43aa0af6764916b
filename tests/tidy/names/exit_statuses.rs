//! Extracts the exit statuses from the code, because their list in `--help` is written by hand.

use super::name::{Name, sorted_lines};
use crate::source::Source;
use crate::workspace::Workspace;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use syn::visit::{self, Visit};
use syn::{Expr, ExprLit, ExprTuple, Item, ItemEnum, Lit};

/// The enum whose discriminants are the exit statuses.
const STATUS_TYPE: &str = "Exit";

pub fn extract(workspace: &Workspace) -> Result<Vec<Name>> {
    in_items(workspace.shipped_items("cli"))
}

/// Returns each status, and each error code with its status.
fn in_items<'a>(items: impl Iterator<Item = &'a Item>) -> Result<Vec<Name>> {
    let mut finder = StatusFinder::default();
    items.for_each(|item| finder.visit_item(item));
    ensure!(!finder.codes.is_empty(), "found no tuple of an error code and a variant of `{STATUS_TYPE}`");

    let mut names = Vec::new();
    for (variant, status) in &finder.statuses {
        let codes = finder.codes.get(variant).into_iter().flatten();

        names.push(Name::new("exit status", status));
        names.extend(codes.map(|code| Name::new("exit status", format!("{status} for {code}"))));
    }
    Ok(names)
}

/// Both maps have the variants of [`STATUS_TYPE`] as keys.
#[derive(Default)]
struct StatusFinder {
    statuses: BTreeMap<String, String>,
    codes: BTreeMap<String, Vec<String>>,
}

impl Visit<'_> for StatusFinder {
    fn visit_item_enum(&mut self, item: &ItemEnum) {
        for variant in item.variants.iter().filter(|_| item.ident == STATUS_TYPE) {
            if let Some((_, Expr::Lit(ExprLit { lit: Lit::Int(status), .. }))) = &variant.discriminant {
                self.statuses.insert(variant.ident.to_string(), status.to_string());
            }
        }
    }

    fn visit_expr_tuple(&mut self, tuple: &ExprTuple) {
        if let [Expr::Lit(ExprLit { lit: Lit::Str(code), .. }), Expr::Path(status)] =
            Vec::from_iter(&tuple.elems)[..]
            && let [owner, variant] = Vec::from_iter(&status.path.segments)[..]
            && owner.ident == STATUS_TYPE
        {
            self.codes.entry(variant.ident.to_string()).or_default().push(code.value());
        }
        visit::visit_expr_tuple(self, tuple);
    }
}

#[test]
fn error_code_is_listed_with_its_status() {
    let code = r#"enum Exit { Success = 0, Retryable = 3 } fn code() { ("NO_REPLY", Exit::Retryable) }"#;
    let source = Source::snippet("cli", "failure.rs", code);

    assert_eq!(
        sorted_lines(in_items(source.shipped.iter()).unwrap()),
        ["exit status: 0", "exit status: 3", "exit status: 3 for NO_REPLY"]
    );
}
