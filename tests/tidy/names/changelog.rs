//! Reads the upgrade steps that allow a name to disappear. Such a step lists each name with its kind, and then says
//! what users must do:
//!
//! ```text
//! ## [0.2.0]
//!
//! ### Upgrade steps
//!
//! - Removed: option `quorate consume --count`, option `quorate read --count`. Use `--limit` instead.
//! ```
//!
//! No other mention counts. Otherwise a step about a command's behaviour would also allow the removal of that command.

use super::name::{Name, sorted_lines};
use cargo_metadata::semver::Version;
use std::collections::BTreeSet;

const STEPS_HEADING: &str = "### Upgrade steps";
const REMOVED: &str = "Removed: ";
/// Stands for the step in the advice. It does not count as a step, so that pasting the advice is not enough.
const PLACEHOLDER: &str = "WHAT USERS MUST DO.";

/// Returns the names that have an upgrade step in a release after `version`.
pub fn removed_after(changelog: &str, version: &Version) -> BTreeSet<Name> {
    let is_later = |section: &&str| version_of(section).is_some_and(|release| release > *version);

    changelog
        .split("\n## ")
        .filter(is_later)
        .flat_map(upgrade_steps)
        .filter_map(|step| removed_names(&step))
        .flatten()
        .collect()
}

/// Returns the error message for a name of `version` that has disappeared.
pub fn advice(name: &Name, version: &Version) -> String {
    let Name { kind, text } = name;

    format!(
        "the {kind} `{text}` of {version} has disappeared. Restore it, or add this item under \
         \"{STEPS_HEADING}\" in the section of the next release:\n- {REMOVED}{kind} `{text}`. {PLACEHOLDER}"
    )
}

fn version_of(section: &str) -> Option<Version> {
    let (version, _) = section.strip_prefix('[')?.split_once(']')?;

    version.parse().ok()
}

/// Returns the items under [`STEPS_HEADING`], each as one line.
fn upgrade_steps(section: &str) -> Vec<String> {
    let lines = section.lines().skip_while(|line| *line != STEPS_HEADING).skip(1);
    let mut steps: Vec<String> = Vec::new();

    for line in lines.take_while(|line| !line.starts_with("### ")) {
        if let Some(start) = line.strip_prefix("- ") {
            steps.push(start.trim().to_owned());
        } else if let Some(step) = steps.last_mut().filter(|_| line.starts_with(' ')) {
            *step = format!("{step} {}", line.trim());
        }
    }
    steps
}

/// Returns `None` unless `step` lists removed names, and continues with an instruction.
fn removed_names(step: &str) -> Option<Vec<Name>> {
    let mut rest = step.strip_prefix(REMOVED)?;
    let mut names = Vec::new();

    loop {
        let (kind, quoted) = rest.split_once(" `")?;
        let (text, after) = quoted.split_once('`')?;
        names.push(Name::new(kind, text));

        if let Some(instruction) = after.strip_prefix(". ") {
            return (instruction != PLACEHOLDER).then_some(names);
        }
        rest = after.strip_prefix(", ")?;
    }
}

fn removed_after_first_release(changelog: &str) -> Vec<String> {
    sorted_lines(removed_after(changelog, &Version::new(0, 1, 0)))
}

#[test]
fn step_can_list_several_names_on_several_lines() {
    let changelog = "\n## [0.10.0] - 2027-01-31\n\n### Upgrade steps\n\n- Restart.\n\
                     - Removed: command `quorate top`, option\n  `quorate top --rows`.\n  Use `quorate watch`.\n";

    assert_eq!(
        removed_after_first_release(changelog),
        ["command: quorate top", "option: quorate top --rows"]
    );
}

#[test]
fn other_mentions_allow_no_removal() {
    for changelog in [
        "\n## [0.2.0]\n### Upgrade steps\n- The command `quorate top` needs a login. Pass `--user`.",
        "\n## [0.2.0]\n### Upgrade steps\n- Removed: command `quorate top`.\n\nA paragraph.",
        "\n## [0.2.0]\n### Upgrade steps\n### Commands\n- Removed: command `quorate top`. Use `watch`.",
        "\n## [0.2.0]\n- Removed: command `quorate top`. Use `watch`.",
        "\n## [0.2.0]\n## [0.1.0]\n### Upgrade steps\n- Removed: command `quorate top`. Use `watch`.",
    ] {
        assert!(removed_after_first_release(changelog).is_empty(), "{changelog}");
    }
}

#[test]
fn advised_item_counts_once_it_has_an_instruction() {
    let advice = advice(&Name::new("metric", "quorate_ready (gauge)"), &Version::new(0, 1, 0));
    let pasted = format!("\n## [0.2.0]\n### Upgrade steps\n{}", advice.lines().last().unwrap());
    let completed = pasted.replace(PLACEHOLDER, "Probe `/readyz` instead.");

    assert!(removed_after_first_release(&pasted).is_empty());
    assert_eq!(removed_after_first_release(&completed), ["metric: quorate_ready (gauge)"]);
}
