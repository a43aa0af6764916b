//! Tests of the help pages and the completion scripts.

use crate::{quorate, stdout};

#[test]
fn overview_fits_on_a_terminal_of_80_by_24() {
    for flag in ["--help", "-h", "help"] {
        let help = stdout(&quorate(&[flag], &[]));
        assert!(help.lines().count() <= 23, "no room for the prompt:\n{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        for group in ["Start", "Messages", "Topics and queues", "Cluster", "Access", "Backup"] {
            assert!(help.contains(group), "{group} is not in:\n{help}");
        }
    }
}

#[test]
fn common_options_are_described_in_one_place() {
    let options = stdout(&quorate(&["options"], &[]));
    for text in ["--profile", "--insecure", "QUORATE_NODES", "QUORATE_OUTPUT", "Exit status"] {
        assert!(options.contains(text), "{text} is not in:\n{options}");
    }
    let help = stdout(&quorate(&["queue", "delete", "--help"], &[]));
    let (own, common) = help.split_once("Common options").unwrap();
    assert!(own.contains("--yes") && !own.contains("--nodes") && !own.contains("--output"), "{help}");
    assert!(common.contains("--nodes") && common.lines().count() <= 3, "{help}");
}

#[test]
fn completion_scripts_know_commands_and_common_options() {
    for shell in ["bash", "zsh", "fish"] {
        let script = stdout(&quorate(&["completion", shell], &[]));
        assert!(script.contains("redrive") && script.contains("password-file"), "{shell}");
    }
}
