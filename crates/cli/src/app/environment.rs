//! Detects mistyped `QUORATE_*` environment variables.

use crate::app::args::Cli;
use crate::output::Output;
use clap::CommandFactory;
use std::collections::BTreeSet;

const PREFIX: &str = "QUORATE_";

/// Prints a warning for each variable of this process that is probably a typo.
pub(crate) fn warn_about_unknown_variables(output: Output) {
    let variables = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());

    for name in unknown_variables(variables) {
        output.note(format!("warning: ignoring the unknown variable {name}; see `quorate serve --help`"));
    }
}

/// Returns the `names` that start with `QUORATE_` but match no setting, and are probably typos.
///
/// `serve` only warns about them, because an orchestrator may set its own variables. The variables that Kubernetes
/// sets for a service called `quorate`, such as `QUORATE_SERVICE_HOST` and `QUORATE_PORT`, are not returned.
fn unknown_variables(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut known_names = known_variables(&Cli::command());
    known_names.insert(crate::connect::profiles::FILE_VARIABLE.to_owned());
    let is_from_kubernetes = |name: &str| {
        name.starts_with("QUORATE_PORT") || name.contains("_SERVICE_") || name.contains("_PORT_")
    };
    let is_typo =
        |name: &String| name.starts_with(PREFIX) && !known_names.contains(name) && !is_from_kubernetes(name);
    names.filter(is_typo).collect()
}

fn known_variables(command: &clap::Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(|a| a.get_env()).map(|e| e.to_string_lossy().into_owned());
    own.chain(command.get_subcommands().flat_map(known_variables)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mistyped_variables_are_reported() {
        let names = ["QUORATE_DATADIR", "QUORATE_DATA_DIR", "QUORATE_NODES", "QUORATE_OUTPUT", "PATH"];
        let kubernetes = ["QUORATE_SERVICE_HOST", "QUORATE_PORT", "QUORATE_PORT_7411_TCP_ADDR"];
        let present = names.iter().chain(&kubernetes).map(|&n| n.to_owned());
        assert_eq!(unknown_variables(present), ["QUORATE_DATADIR"]);
    }
}
