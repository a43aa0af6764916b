//! Repository checks, run as tests. Each rule is defined in a module that explains its purpose and shows with a bad
//! snippet that it can fail.
//!
//! Sources are found as the compiler finds them: by following `mod` lines from each target's root. Test-only code is
//! separated from the rest. Dependencies come from `cargo metadata` and the manifests.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]
#![allow(
    unreachable_pub,
    reason = "a test target exports nothing; `pub` marks items shared between its modules"
)]

mod bans;
mod crates;
mod decoders;
mod documents;
mod frozen;
mod headline_figures;
mod layout;
mod manifests;
mod modules;
mod names;
mod owners;
mod protocols;
mod reasons;
mod sizes;
mod source;
mod versions;
mod vhost_state;
mod workspace;

use source::{Source, Violation};
use std::sync::{LazyLock, mpsc};
use std::thread;
use workspace::Workspace;

type Query = Box<dyn FnOnce(&Workspace) + Send>;

/// Sends queries to the thread that owns the workspace. The workspace is parsed once for all tests, and syntax trees
/// cannot be sent between threads.
static WORKSPACE: LazyLock<mpsc::Sender<Query>> = LazyLock::new(|| {
    let (sender, receiver) = mpsc::channel::<Query>();
    thread::spawn(move || {
        let workspace = Workspace::load().expect("the workspace loads");
        receiver.into_iter().for_each(|query| query(&workspace));
    });
    sender
});

fn with_workspace<T: Send + 'static>(query: impl FnOnce(&Workspace) -> T + Send + 'static) -> T {
    let (result_sender, result_receiver) = mpsc::channel();
    let query = move |workspace: &Workspace| drop(result_sender.send(query(workspace)));
    WORKSPACE.send(Box::new(query)).expect("the workspace thread panicked: see above");
    result_receiver.recv().expect("the workspace thread panicked: see above")
}

/// Runs a rule and fails if it finds violations, printing each as `path:line: message`.
fn enforce(rule: impl FnOnce(&Workspace) -> Vec<Violation> + Send + 'static) {
    let lines =
        with_workspace(|workspace| rule(workspace).iter().map(ToString::to_string).collect::<Vec<_>>());
    assert!(lines.is_empty(), "{} violation(s):\n{}", lines.len(), lines.join("\n"));
}

fn enforce_in_every_source(rule: fn(&Source) -> Vec<Violation>) {
    enforce(move |workspace| workspace.sources.iter().flat_map(rule).collect());
}

#[test]
fn crates_depend_only_on_lower_crates() {
    enforce(|workspace| crates::check_order(&workspace.dependencies));
}

#[test]
fn folders_use_only_lower_ones() {
    enforce_in_every_source(modules::folders_are_in_order);
}

#[test]
fn few_files_can_reach_all_state_of_a_virtual_host() {
    enforce(|workspace| vhost_state::check(&workspace.sources));
}

#[test]
fn protocols_use_only_the_interface_of_the_broker() {
    enforce_in_every_source(protocols::use_only_the_interface);
}

#[test]
fn every_technology_has_one_owner() {
    enforce(|workspace| owners::check_dependencies(&workspace.dependencies));
    enforce_in_every_source(owners::bincode_in_codec_files);
}

#[test]
fn versions_and_lints_are_in_the_workspace_manifest_only() {
    enforce(|workspace| workspace.manifests.iter().flat_map(manifests::check_inheritance).collect());
}

#[test]
fn files_have_at_most_600_lines() {
    enforce_in_every_source(sizes::check_file);
}

#[test]
fn readme_has_at_most_130_lines() {
    enforce(|workspace| sizes::check_readme(workspace.document("README.md").expect("README.md exists")));
}

#[test]
fn no_explicit_panics_outside_tests() {
    enforce_in_every_source(bans::no_explicit_panics);
}

#[test]
fn libraries_print_nothing() {
    enforce_in_every_source(bans::libraries_do_not_print);
}

#[test]
fn state_machine_uses_no_clock_randomness_hash_order_or_io() {
    enforce_in_every_source(bans::machine_is_pure);
}

#[test]
fn every_select_is_biased() {
    enforce_in_every_source(bans::select_is_biased);
}

#[test]
fn command_line_derives_its_json() {
    enforce_in_every_source(bans::cli_json_is_derived);
}

#[test]
fn lib_rs_holds_docs_modules_and_re_exports_only() {
    enforce_in_every_source(layout::lib_is_a_table_of_contents);
}

#[test]
fn no_unfinished_work_markers_or_local_paths() {
    enforce_in_every_source(layout::no_leftovers);
    enforce(|workspace| workspace.documents.iter().flat_map(layout::no_leftovers_in_text).collect());
}

#[test]
fn every_source_file_is_compiled() {
    enforce(layout::no_orphans);
}

#[test]
fn every_test_is_run() {
    enforce_in_every_source(layout::every_test_runs);
}

#[test]
fn every_test_listed_for_an_invariant_exists() {
    enforce(|workspace| {
        let table = workspace.document("docs/decisions/invariants.md").expect("invariants.md exists");
        documents::tests_exist(table, &workspace.sources)
    });
}

#[test]
fn cargo_test_checks_every_rule() {
    let unchecked = with_workspace(|workspace| documents::rules_without_default_test(&workspace.sources));

    assert!(unchecked.is_empty(), "`cargo test` has no test for the rules {unchecked:?}");
}

#[test]
fn plain_build_has_no_test_features() {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.args("tree --workspace --offline --edges=normal --invert=tokio --depth=0 --format={f}".split(' '));
    let features = String::from_utf8(cargo.output().expect("cargo runs").stdout).expect("cargo prints text");

    assert!(features.contains("rt-multi-thread") && !features.contains("test-util"), "{features}");
}

#[test]
fn every_decoder_has_a_fuzz_target() {
    enforce(|workspace| {
        let table = workspace.document(decoders::TABLE).expect("the table of fuzz targets exists");
        let fuzzed = workspace.sources.iter().flat_map(|source| decoders::are_fuzzed(source, table));
        fuzzed.chain(documents::tests_exist(table, &workspace.sources)).collect()
    });
}

#[test]
fn readme_has_the_figures_of_the_benchmarks() {
    enforce(|workspace| {
        let text = |path| &workspace.document(path).expect("the page exists").text;
        headline_figures::match_benchmarks(text("README.md"), text(headline_figures::PAGE))
    });
}

#[test]
fn frozen_files_are_unchanged() {
    enforce(|workspace| {
        let changelog = workspace.document("CHANGELOG.md").expect("CHANGELOG.md exists");
        frozen::check(&workspace.root, &changelog.text).expect("the frozen files can be read")
    });
}

#[test]
#[ignore = "`cargo xtask freeze` runs it last"]
fn seal_release() {
    let Some(release) = quorate_fuzz::folder_to_freeze() else { return };

    with_workspace(move |workspace| frozen::seal(&workspace.root, &release))
        .expect("the digests are written");
}

#[test]
fn every_new_variant_and_setting_has_its_version() {
    enforce(|workspace| versions::check(&workspace.sources).expect("the lists of the releases can be read"));
}

#[test]
#[ignore = "`cargo xtask freeze` runs it"]
fn freeze_variants() {
    let Some(release) = quorate_fuzz::folder_to_freeze() else { return };

    with_workspace(move |workspace| versions::freeze(&workspace.sources, &release))
        .expect("the list is written");
}

#[test]
fn links_between_documents_resolve() {
    enforce(|workspace| {
        let texts = workspace.documents.iter().filter(|d| d.path.extension().is_some_and(|e| e == "md"));
        let exists = |path: &std::path::Path| workspace.root.join(path).exists();
        texts.flat_map(|d| documents::links_resolve(d, exists)).collect()
    });
}

#[test]
fn every_reason_is_explained() {
    enforce(|workspace| {
        let document =
            workspace.document("docs/reference/errors.md").expect("docs/reference/errors.md exists");
        let codes = |source| reasons::codes_documented(source, document);
        let has_codes =
            |source: &&Source| reasons::FILES_WITH_CODES.iter().any(|path| source.path.ends_with(path));
        let cli_violations = workspace.sources.iter().filter(has_codes).flat_map(codes);
        reasons::documented(document, quorate_types::Reason::ALL).into_iter().chain(cli_violations).collect()
    });
}

#[test]
fn no_released_name_disappears_without_an_upgrade_step() {
    let violations = with_workspace(names::check).expect("the names can be read");

    enforce(|_| violations);
}

#[test]
#[ignore = "`cargo xtask freeze` runs it for a release"]
fn freeze_names() {
    let Some(folder) = quorate_fuzz::folder_to_freeze() else { return };

    with_workspace(move |workspace| names::freeze(workspace, &folder)).expect("the list is written");
}

#[test]
fn loader_finds_every_workspace_member() {
    // A loader that silently finds nothing would make every rule above pass.
    let members = with_workspace(|workspace| {
        let sources_of = |krate: &str| workspace.sources.iter().filter(|s| s.krate == krate).count();
        workspace.manifests.iter().map(|m| (m.krate.clone(), sources_of(&m.krate))).collect::<Vec<_>>()
    });
    assert!(
        members.iter().map(|(krate, _)| krate).eq(crates::ALL),
        "the members must match `crates::ALL`: {members:?}"
    );
    assert!(members.iter().all(|(_, sources)| *sources > 0), "no source was read: {members:?}");
}
