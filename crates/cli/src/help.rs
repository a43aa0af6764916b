//! The layout of `--help`: an overview that fits on one screen, and a single list of the common options.

use crate::args::{COMMON_OPTIONS, Cli, ClientArgs};
use clap::{Arg, Args, Command, CommandFactory};

/// A heading of the overview, and the name and summary of each command under it.
type CommandGroup = (&'static str, &'static [(&'static str, &'static str)]);

/// The left column of the overview, with the commands that a beginner needs first.
const LEFT_COLUMN: &[CommandGroup] = &[
    (
        "Start",
        &[
            ("dev", "Run a local cluster"),
            ("profile", "List saved clusters"),
            ("completion", "Set up tab completion"),
        ],
    ),
    (
        "Messages",
        &[
            ("publish", "Publish messages"),
            ("consume", "Print and ack messages"),
            ("read", "Print without consuming"),
            ("request", "Publish, await a reply"),
            ("move", "Move messages to a topic"),
            ("redrive", "Redeliver dead letters"),
            ("discard", "Delete dead letters"),
        ],
    ),
    (
        "Topics and subscriptions",
        &[
            ("topic", "Manage topics"),
            ("subscription", "Manage subscriptions"),
            ("namespace", "Manage namespaces"),
            ("producer", "Manage named publishers"),
        ],
    ),
];

const RIGHT_COLUMN: &[CommandGroup] = &[
    (
        "Cluster",
        &[
            ("serve", "Run one node"),
            ("cluster", "Show status, manage nodes"),
            ("top", "Watch live rates"),
            ("health", "Check one node"),
            ("bench", "Measure performance"),
            ("prove", "Test for message loss"),
        ],
    ),
    (
        "Access",
        &[
            ("user", "Manage users"),
            ("role", "Manage permissions"),
            ("token", "Create keys and tokens"),
            ("quota", "Limit rates and streams"),
        ],
    ),
    (
        "Backup",
        &[
            ("backup", "Save namespaces to a file"),
            ("restore", "Restore a backup"),
            ("export", "Write messages as JSON"),
            ("import", "Publish messages from JSON"),
        ],
    ),
];

/// Width of the left column in characters: half of a terminal with 80 columns, and a gap.
const LEFT_WIDTH: usize = 42;

/// clap removes these styles when the output is not a terminal.
const BOLD: &str = "\x1b[1m";
const RESET: &str = "\x1b[0m";

const EXIT_STATUS: &str = "\
Exit status:
  0  Success
  1  The cluster refused the request, or `prove` found a violation
  2  Wrong usage: options, environment variables or a configuration file
  3  Temporary failure, such as no reachable node or no majority; try again
  4  A node cannot start: its port, data directory or certificate is unusable
  5  A node stopped because its storage failed
  6  Local failure, such as an unreadable file";

/// Returns the clap command with the customized help.
pub(crate) fn command() -> Command {
    Cli::command()
        .override_help(overview())
        .mut_arg("output", |output| output.hide(true))
        .mut_subcommands(collapse_common_options)
}

/// Returns the text of `quorate options`.
pub(crate) fn common_options() -> String {
    render_common_options(Command::new("options").max_term_width(110))
}

/// Renders the common options and the exit statuses with the width settings of `page`.
pub(crate) fn render_common_options(page: Command) -> String {
    let cli = Cli::command();
    let page = ClientArgs::augment_args(page).args(cli.get_arguments().cloned());
    let mut page = page
        .mut_args(|argument| argument.hide_env_values(true))
        .disable_help_flag(true)
        .help_template("{all-args}");
    format!("{}\n{EXIT_STATUS}", page.render_help())
}

fn overview() -> String {
    let (left, right) = (column(LEFT_COLUMN), column(RIGHT_COLUMN));
    let mut text = format!(
        "Quorate is a clustered, durable publish/subscribe broker.\n\
         {BOLD}Usage:{RESET} quorate <COMMAND> [OPTIONS]     New here? Start with `quorate dev`.\n\n"
    );
    for row in 0..left.len().max(right.len()) {
        let [left, right] = [&left, &right].map(|column| column.get(row).map_or("", String::as_str));
        let padding = LEFT_WIDTH.saturating_sub(left.replace(BOLD, "").replace(RESET, "").len());
        text += &format!("{left}{:padding$}{right}\n", "");
    }
    text + &format!(
        "\n{BOLD}Common options:{RESET} --nodes, --profile, --namespace, --output, --help, --version\n\
         See `quorate options` for all of them, and for the exit statuses.\n"
    )
}

fn column(groups: &[CommandGroup]) -> Vec<String> {
    let names = groups.iter().flat_map(|(_, commands)| commands.iter().map(|(name, _)| name.len()));
    let width = names.max().unwrap_or_default();
    let mut lines = Vec::new();
    for (heading, commands) in groups {
        lines.push(format!("{BOLD}{heading}{RESET}"));
        lines.extend(commands.iter().map(|(name, summary)| format!("  {name:width$}  {summary}")));
    }
    lines
}

/// Replaces the descriptions of the common options by a list of their names at the end of the help.
fn collapse_common_options(command: Command) -> Command {
    let is_common = |argument: &Arg| argument.get_help_heading() == Some(COMMON_OPTIONS);
    let common = command.get_arguments().filter(|argument| is_common(argument)).filter_map(Arg::get_long);
    let names: Vec<String> = common.chain(["output"]).map(|name| format!("--{name}")).collect();
    let lines: Vec<String> = names.chunks(7).map(|names| names.join(" ")).collect();
    let examples =
        command.get_after_help().map(|examples| reflow(&examples.to_string()) + "\n\n").unwrap_or_default();
    command
        .after_help(format!("{examples}{COMMON_OPTIONS} (see `quorate options`):\n  {}", lines.join("\n  ")))
        .mut_args(|argument| if is_common(&argument) { argument.hide(true) } else { argument })
        .mut_subcommands(collapse_common_options)
}

/// Joins the lines of each paragraph, so that clap can wrap them to the terminal's width. Indented lines are kept.
fn reflow(text: &str) -> String {
    let paragraphs = text.split("\n\n").map(|paragraph| {
        let is_prose = !paragraph.lines().any(|line| line.starts_with(' '));
        if is_prose { paragraph.replace('\n', " ") } else { paragraph.to_owned() }
    });
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overview_lists_every_command_once() {
        let cli = Cli::command();
        let mut commands: Vec<&str> = cli.get_subcommands().map(Command::get_name).collect();
        let groups = LEFT_COLUMN.iter().chain(RIGHT_COLUMN);
        let mut listed: Vec<&str> = groups.flat_map(|(_, commands)| commands.iter().map(|c| c.0)).collect();
        // The last line of the overview names this command.
        listed.push("options");
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn short_help_has_at_most_twelve_words() {
        fn check(command: &Command, path: &str, too_long: &mut Vec<String>) {
            let path = format!("{path} {}", command.get_name());
            let helps = command.get_arguments().filter_map(Arg::get_help).chain(command.get_about());
            for help in helps.map(ToString::to_string) {
                // A note such as "[default: 1]" is not part of the sentence.
                if help.split(" [").next().unwrap().split_whitespace().count() > 12 {
                    too_long.push(format!("{path}: {help}"));
                }
            }
            command.get_subcommands().for_each(|inner| check(inner, &path, too_long));
        }
        let mut too_long = Vec::new();
        check(&Cli::command(), "", &mut too_long);
        assert!(too_long.is_empty(), "{too_long:#?}");
    }
}
