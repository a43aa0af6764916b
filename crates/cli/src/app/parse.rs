//! Parses the command line and applies `--profile`.
//!
//! A profile is applied by adding its settings to the arguments and parsing them again, so that they pass the same checks
//! as typed options.

use crate::app::args::Cli;
use crate::app::help;
use crate::connect::clients::ClientArgs;
use crate::connect::profiles::{Profile, Profiles};
use crate::output::failure::{Exit, Failure};
use crate::output::{Format, Output};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, FromArgMatches};
use quorate_topology::{ValueKind, table};
use std::ffi::{OsStr, OsString};

/// The id of `--profile`.
const PROFILE: &str = "access.profile";

/// The command as it was typed: its name, its connection options and the text of its arguments.
#[derive(Debug)]
pub(crate) struct Invocation {
    /// The command without its arguments, such as "topic delete".
    pub(crate) command: String,
    /// The connection options, if the command has the common ones.
    pub(crate) client: Option<ClientArgs>,
    is_vhost_typed: bool,
    arguments: ArgMatches,
}

impl Invocation {
    /// The virtual host that the command line names. `None` if it comes from a profile, the environment or the default.
    pub(crate) fn typed_vhost(&self) -> Option<&str> {
        self.client.as_ref().filter(|_| self.is_vhost_typed).map(ClientArgs::vhost)
    }

    /// Returns the values of an argument as they were typed, or none if the command has no such argument.
    pub(crate) fn values(&self, id: &str) -> impl Iterator<Item = &str> {
        self.arguments.try_get_raw(id).ok().flatten().into_iter().flatten().filter_map(OsStr::to_str)
    }
}

/// Parses the arguments. If there is no command to run, prints the error, help or version and returns the exit status.
pub(crate) fn parse(arguments: Vec<OsString>) -> Result<(Cli, Invocation), Exit> {
    let mut command = help::command();
    let mut arguments = move_options_behind_command(&command, join_flag_values(arguments));
    let profile_command = without_connection_variables(command.clone());
    // Errors are ignored here, because the profile may supply an option that another option requires.
    let first = profile_command.clone().ignore_errors(true).try_get_matches_from(&arguments);
    let is_vhost_typed = first.as_ref().is_ok_and(names_vhost);
    if let Ok(first) = &first
        && let (_, typed) = innermost_subcommand(first)
        && let Some(name) = profile_name(typed)
    {
        let output = Output::new(first.get_one("output").copied().unwrap_or(Format::Text));
        let options = profile_options(name, typed, output).map_err(|failure| output.failure(&failure))?;
        add_options(&mut arguments, options);
        command = profile_command;
    }
    let mut matches = command.try_get_matches_from_mut(&arguments).map_err(print_clap_error)?;
    if let Some(vhost) = container_vhost(innermost_subcommand(&matches).1) {
        add_options(&mut arguments, vec![format!("--vhost={vhost}").into()]);
        matches = command.try_get_matches_from(arguments).map_err(print_clap_error)?;
    }

    let cli = Cli::from_arg_matches(&matches).map_err(print_clap_error)?;
    let (command, typed) = innermost_subcommand(&matches);
    let client = has_client_args(typed).then(|| ClientArgs::from_arg_matches(typed).ok()).flatten();
    Ok((cli, Invocation { command, client, is_vhost_typed, arguments: typed.clone() }))
}

fn add_options(arguments: &mut Vec<OsString>, options: Vec<OsString>) {
    let end = arguments.iter().position(|argument| argument == "--").unwrap_or(arguments.len());
    arguments.splice(end..end, options);
}

/// The virtual host that replaces the default inside the container of a node.
fn container_vhost(typed: &ArgMatches) -> Option<String> {
    let has_default =
        has_client_args(typed) && typed.value_source("vhost") == Some(ValueSource::DefaultValue);

    has_default.then(|| ClientArgs::from_arg_matches(typed).ok()?.container_vhost()).flatten()
}

/// Reads `--auto-delete false` as `--auto-delete=false`. The flag would otherwise be switched on, and `false` would be a name.
fn join_flag_values(arguments: Vec<OsString>) -> Vec<OsString> {
    let mut rest = arguments.into_iter().peekable();
    let mut joined = Vec::new();

    while let Some(mut word) = rest.next_if(|word| word != "--") {
        let key = word.to_str().and_then(|word| word.strip_prefix("--"));
        let is_flag =
            table::ALL.iter().any(|setting| setting.kind == ValueKind::Flag && Some(setting.key) == key);
        let is_value = |next: &OsString| {
            ["true", "false", "default"].iter().any(|value| next.eq_ignore_ascii_case(value))
        };

        if let Some(value) = rest.next_if(|next| is_flag && is_value(next)) {
            word.push("=");
            word.push(value);
        }
        joined.push(word);
    }

    joined.into_iter().chain(rest).collect()
}

/// Lets the connection options precede the command, as in `quorate -p shop queue list`. They are not global options, because
/// some commands have other options with the same names.
fn move_options_behind_command(mut command: &Command, arguments: Vec<OsString>) -> Vec<OsString> {
    let common = ClientArgs::add_to(Command::default().args(command.get_arguments()));
    let mut rest = arguments.into_iter().peekable();
    let mut names = Vec::from_iter(rest.next());
    let mut options = Vec::new();

    while command.has_subcommands()
        && let Some(word) = rest.peek().and_then(|word| word.to_str())
    {
        if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
            names.extend(rest.next());
        } else if let Some(count) = common.get_arguments().find_map(|option| words_of_option(option, word)) {
            options.extend(rest.by_ref().take(count));
        } else {
            break;
        }
    }

    names.into_iter().chain(options).chain(rest).collect()
}

/// How many words an option has, with its value. `None` if `word` does not start this option.
fn words_of_option(option: &Arg, word: &str) -> Option<usize> {
    let long = option.get_long().and_then(|long| word.strip_prefix("--")?.strip_prefix(long));
    let short = option.get_short().and_then(|short| word.strip_prefix('-')?.strip_prefix(short));
    let value = long.filter(|value| value.is_empty() || value.starts_with('=')).or(short)?;

    Some(if value.is_empty() && option.get_action().takes_values() { 2 } else { 1 })
}

/// clap also reports `--help` and `--version` as errors.
fn print_clap_error(error: clap::Error) -> Exit {
    // A failure to print cannot be reported anywhere.
    let _ = error.print();
    if error.use_stderr() { Exit::Usage } else { Exit::Success }
}

/// Returns the full name and the arguments of the subcommand.
fn innermost_subcommand(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    (names.join(" "), matches)
}

fn string_value<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a String> {
    matches.try_get_one(id).ok().flatten()
}

/// Returns true if the command has [`ClientArgs`]. No other arguments declare `--vhost`, which always has a value.
fn has_client_args(matches: &ArgMatches) -> bool {
    string_value(matches, "vhost").is_some()
}

fn is_on_command_line(matches: &ArgMatches, id: &str) -> bool {
    matches.try_contains_id(id).unwrap_or(false) && matches.value_source(id) == Some(ValueSource::CommandLine)
}

fn names_vhost(matches: &ArgMatches) -> bool {
    let (_, typed) = innermost_subcommand(matches);
    is_on_command_line(typed, "vhost")
}

/// Returns the name of the profile to apply.
///
/// `bench` and `prove` start their own cluster by default, so they ignore `QUORATE_PROFILE`. An exported variable must
/// not direct their load at a real cluster.
fn profile_name(typed: &ArgMatches) -> Option<&String> {
    string_value(typed, PROFILE)
        .filter(|name| !name.is_empty() && (has_client_args(typed) || is_on_command_line(typed, PROFILE)))
}

fn profile_options(name: &str, typed: &ArgMatches, output: Output) -> Result<Vec<OsString>, Failure> {
    let profiles = Profiles::load()?;
    let profile = profiles.get(name)?;
    if !is_on_command_line(typed, PROFILE) && has_other_nodes(profile, typed) {
        return Err(Failure::Usage(format!(
            "--nodes names an address that is not in the profile `{name}`, which QUORATE_PROFILE selects: type `--profile {name}` to send its credentials there, or unset QUORATE_PROFILE"
        )));
    }
    for path in profile.exposed_secrets().map(|path| path.display()) {
        output.note(format!("warning: all users of this machine can read {path}; run `chmod 600 {path}`"));
    }
    Ok(missing_options(profile, typed))
}

/// Whether a typed `--nodes` names an address that the profile does not list.
fn has_other_nodes(profile: &Profile, typed: &ArgMatches) -> bool {
    let mut nodes = typed.try_get_many::<String>("nodes").ok().flatten().into_iter().flatten();
    is_on_command_line(typed, "nodes") && nodes.any(|node| !profile.nodes.contains(node))
}

/// Returns the profile's settings as options, unless typed options replace them.
fn missing_options(profile: &Profile, typed: &ArgMatches) -> Vec<OsString> {
    fn value(setting: Option<&impl AsRef<OsStr>>) -> Option<&OsStr> {
        setting.map(AsRef::as_ref)
    }
    let nodes = profile.nodes.join(",");
    let vhost = profile.vhost.as_ref().filter(|_| has_client_args(typed));
    // The option's name, its value in the profile, and the ids of the typed options that replace it.
    let settings: [(&str, Option<&OsStr>, &[&str]); 8] = [
        ("nodes", Some(nodes.as_ref()), &["nodes"]),
        ("vhost", value(vhost), &["vhost"]),
        ("ca", value(profile.ca.as_ref()), &["access.ca"]),
        ("cert", value(profile.cert.as_ref()), &["access.cert"]),
        ("cert-key", value(profile.cert_key.as_ref()), &["access.cert", "access.cert_key"]),
        ("user", value(profile.user.as_ref()), &["access.user", "access.token_file"]),
        (
            "password-file",
            value(profile.password_file.as_ref()),
            &["access.user", "access.password_file", "access.token_file"],
        ),
        ("token-file", value(profile.token_file.as_ref()), &["access.user", "access.token_file"]),
    ];
    let is_replaced = |ids: &[&str]| ids.iter().any(|id| is_on_command_line(typed, id));
    let mut options = Vec::new();
    for (name, value, replaced_by) in settings {
        if let Some(value) = value.filter(|_| !is_replaced(replaced_by)) {
            let mut option = OsString::from(format!("--{name}="));
            option.push(value);
            options.push(option);
        }
    }
    // The profile allows plain text only to its own nodes.
    if profile.insecure && !is_replaced(&["nodes", "access.insecure"]) {
        options.push("--insecure".into());
    }
    options
}

/// Makes `--nodes` and the options for TLS and credentials ignore their environment variables.
///
/// Variables that were exported for another cluster must not mix with a profile, or one cluster would receive the
/// other's password.
fn without_connection_variables(command: Command) -> Command {
    let command = command.mut_args(|argument| {
        let id = argument.get_id().as_str();
        let is_connection_option = id == "nodes" || (id.starts_with("access.") && id != PROFILE);
        if is_connection_option { argument.env(None::<&str>) } else { argument }
    });
    command.mut_subcommands(without_connection_variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_vhost_counts_as_typed_only_on_the_command_line() {
        let typed_vhost = |line: &str| {
            let (_, invocation) = parse(line.split(' ').map(OsString::from).collect()).unwrap();
            invocation.typed_vhost().map(str::to_owned)
        };

        assert_eq!(typed_vhost("quorate cluster replicas 5"), None);
        assert_eq!(typed_vhost("quorate cluster replicas 5 --vhost /").unwrap(), "/");
        assert_eq!(typed_vhost("quorate -p shop cluster replicas 5").unwrap(), "shop");
    }
}
