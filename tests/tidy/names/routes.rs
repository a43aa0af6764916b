//! Extracts HTTP routes from the code that dispatches requests. `*` stands for one segment of a path.

use super::name::{Name, sorted_lines};
use crate::source::Source;
use crate::workspace::Workspace;
use anyhow::Result;
use syn::visit::{self, Visit};
use syn::{Arm, Expr, ExprCall, ExprLit, ExprMethodCall, Item, ItemFn, Lit, Local, Pat};

const METHODS: [&str; 5] = ["GET", "PUT", "POST", "PATCH", "DELETE"];

/// A segment of a pattern that stands for all remaining segments.
const REST: &str = "..";

pub fn management(workspace: &Workspace) -> Result<Vec<Name>> {
    Ok(matched_routes(&Vec::from_iter(
        workspace.sources.iter().filter(|source| source.krate == "management"),
    )))
}

/// Returns the routes that the broker adds to a router of axum.
pub fn monitoring(workspace: &Workspace) -> Result<Vec<Name>> {
    let mut parts = Parts::default();
    workspace.shipped_items("broker").for_each(|item| parts.visit_item(item));

    Ok(parts.router_entries.into_iter().map(|route| Name::new("route", route)).collect())
}

/// Finds the arms that match a method, and follows their calls to the functions that match paths.
fn matched_routes(sources: &[&Source]) -> Vec<Name> {
    let mut names = Vec::new();

    for source in sources {
        let mut parts = Parts::default();
        source.shipped.iter().for_each(|item| parts.visit_item(item));

        for arm in parts.arms {
            let texts = alternatives(&arm.pat).into_iter().filter_map(literal);
            for method in texts.filter(|text| METHODS.contains(&text.as_str())) {
                let paths = paths_below(sources, source, arm);
                names.extend(paths.iter().map(|path| Name::new("route", format!("{method} /api/{path}"))));
            }
        }
    }
    names
}

/// Returns the paths that are matched by the functions which `arm` calls.
fn paths_below(sources: &[&Source], source: &Source, arm: &Arm) -> Vec<String> {
    let mut parts = Parts::default();
    parts.visit_expr(&arm.body);

    let functions = parts.calls.iter().filter_map(|call| find_function(sources, source, call));
    functions.flat_map(|(source, function)| paths_in(sources, source, function)).collect()
}

fn paths_in(sources: &[&Source], source: &Source, function: &ItemFn) -> Vec<String> {
    let mut parts = Parts::default();
    parts.visit_item_fn(function);

    // After `let ([list] | [list, _]) = path`, the arms match only the first segment.
    let shapes: Vec<String> = parts.bindings.into_iter().flat_map(alternatives).filter_map(path_of).collect();
    let mut paths = Vec::new();

    for arm in parts.arms {
        for pattern in alternatives(&arm.pat) {
            if let Some(first) = literal(pattern) {
                paths.extend(shapes.iter().map(|shape| shape.replacen('*', &first, 1)));
            }

            let Some(path) = path_of(pattern) else { continue };
            if let Some(prefix) = path.strip_suffix(REST) {
                paths.extend(paths_below(sources, source, arm).iter().map(|rest| format!("{prefix}{rest}")));
            } else {
                paths.push(path);
            }
        }
    }
    paths
}

/// Resolves `function` in the calling file, and `module::function` in the file of that module.
fn find_function<'a>(
    sources: &[&'a Source],
    caller: &'a Source,
    call: &syn::Path,
) -> Option<(&'a Source, &'a ItemFn)> {
    let mut segments = call.segments.iter().rev().map(|segment| &segment.ident);
    let name = segments.next()?;
    let source = match segments.next() {
        Some(module) => *sources.iter().find(|source| module == source.module())?,
        None => caller,
    };

    source.shipped.iter().find_map(|item| match item {
        Item::Fn(function) if function.sig.ident == *name => Some((source, function)),
        _ => None,
    })
}

fn alternatives(pattern: &Pat) -> Vec<&Pat> {
    match pattern {
        Pat::Or(or) => or.cases.iter().flat_map(alternatives).collect(),
        Pat::Paren(inner) => alternatives(&inner.pat),
        Pat::Guard(guarded) => alternatives(&guarded.pat),
        _ => vec![pattern],
    }
}

fn literal(pattern: &Pat) -> Option<String> {
    let Pat::Lit(ExprLit { lit: Lit::Str(text), .. }) = pattern else { return None };

    Some(text.value())
}

fn path_of(pattern: &Pat) -> Option<String> {
    let Pat::Slice(slice) = pattern else { return None };
    let segments = slice.elems.iter().map(|segment| match segment {
        Pat::Ident(binding) if binding.subpat.is_some() => REST.to_owned(),
        _ => literal(segment).unwrap_or_else(|| "*".to_owned()),
    });

    Some(Vec::from_iter(segments).join("/"))
}

/// The parts of the visited code that can define routes.
#[derive(Default)]
struct Parts<'a> {
    arms: Vec<&'a Arm>,
    /// The patterns of `let` statements.
    bindings: Vec<&'a Pat>,
    calls: Vec<&'a syn::Path>,
    /// `GET /path` for each `.route("/path", get(…))`.
    router_entries: Vec<String>,
}

impl<'a> Visit<'a> for Parts<'a> {
    fn visit_arm(&mut self, arm: &'a Arm) {
        self.arms.push(arm);
        visit::visit_arm(self, arm);
    }

    fn visit_local(&mut self, local: &'a Local) {
        self.bindings.push(&local.pat);
        visit::visit_local(self, local);
    }

    fn visit_expr_call(&mut self, call: &'a ExprCall) {
        if let Expr::Path(function) = &*call.func {
            self.calls.push(&function.path);
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_expr_method_call(&mut self, call: &'a ExprMethodCall) {
        if call.method == "route"
            && let [Expr::Lit(ExprLit { lit: Lit::Str(path), .. }), Expr::Call(handler)] =
                Vec::from_iter(&call.args)[..]
            && let Expr::Path(function) = &*handler.func
            && let Some(method) = function.path.segments.last()
        {
            self.router_entries.push(format!("{} {}", method.ident.to_string().to_uppercase(), path.value()));
        }
        visit::visit_expr_method_call(self, call);
    }
}

#[test]
fn paths_are_followed_from_their_method() {
    let routes = r#"
        fn dispatch() { match method { "GET" | "HEAD" => get(path).or_else(|| list(path)), "PUT" => put(path) } }
        fn get() { match *path { ["health", ref rest @ ..] => health::check(rest), _ => None } }
        fn list() { let ([list] | [list, _]) = *path else { return }; match list { "queues" => 1 } }
        fn put() { match *path { ["users", user] => 1 } }
        fn unused() { match *path { ["unused"] => 1 } }"#;
    let routes = Source::snippet("management", "src/routes.rs", routes);
    let health =
        Source::snippet("management", "src/health.rs", r#"fn check() { match p { ["alarms"] => 1 } }"#);

    assert_eq!(
        sorted_lines(matched_routes(&[&routes, &health])),
        [
            "route: GET /api/health/alarms",
            "route: GET /api/queues",
            "route: GET /api/queues/*",
            "route: PUT /api/users/*",
        ]
    );
}
