//! The layout of `--help`: an overview that fits on one screen, and a single list of the common options.

use crate::app::args::Cli;
use crate::connect::clients::ClientArgs;
use crate::output::COMMON_OPTIONS;
use clap::{Arg, Args, Command, CommandFactory};

/// The commands in the overview, in 80 columns. The left half has the commands that a beginner needs first.
const COMMANDS: &str = "\
Start                                     Cluster
  dev           Run a local cluster         serve        Run one node
  search        Find a queue or exchange    cluster      Show status, add nodes
  completion    Set up tab completion       profile      List saved clusters
Messages                                    top          Watch live rates
  publish       Publish messages            connection   List, close connections
  consume       Print and ack messages      mqtt         Manage MQTT sessions
  tail, read    Show new, stored messages   health       Check one node
  request       Publish, await a reply      bench, prove Test speed and safety
  trace         Find where a message went Access
  move          Move messages to a queue    user, role   Manage users and roles
  redrive       Redeliver dead letters      permission   Permit users in vhosts
  discard       Delete dead letters         token        Create keys and tokens
Topics and queues                           quota        Limit rates and streams
  topic         Manage topics (exchanges) Backup
  queue         Manage queues               backup       Save virtual hosts
  binding       List bindings               restore      Restore a backup
  policy        Manage policies             export       Write messages as JSON
  vhost         Manage virtual hosts        import       Publish JSON messages
  producer      Manage named publishers     definitions  Copy queues and users
  link, webhook Manage shovels, webhooks    migrate      Move from RabbitMQ";

/// The headings in [`COMMANDS`], which are printed in bold.
const HEADINGS: [&str; 6] = ["Start", "Messages", "Topics and queues", "Cluster", "Access", "Backup"];

/// clap removes these styles when the output is not a terminal.
const BOLD: &str = "\x1b[1m";
const RESET: &str = "\x1b[0m";

const EXIT_STATUS: &str = "\
Exit status:
  0  Success
  1  The cluster refused the request, or a check such as `prove` failed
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
    let mut commands = COMMANDS.to_owned();
    for heading in HEADINGS {
        commands = commands.replace(heading, &format!("{BOLD}{heading}{RESET}"));
    }
    format!(
        "{BOLD}Usage:{RESET} quorate <COMMAND> [OPTIONS]     New here? Start with `quorate dev`.\n\
         {commands}\n\
         {BOLD}Common options:{RESET} --nodes, --profile, --vhost, --output; see `quorate options`.\n"
    )
}

/// Replaces the descriptions of the common options by a list of their names at the end of the help.
fn collapse_common_options(command: Command) -> Command {
    let is_common = |argument: &Arg| argument.get_help_heading() == Some(COMMON_OPTIONS);
    let common = command.get_arguments().filter(|argument| is_common(argument)).filter_map(Arg::get_long);
    let names: Vec<String> = common.chain(["output"]).map(|name| format!("--{name}")).collect();
    let lines: Vec<String> = names.chunks(8).map(|names| names.join(" ")).collect();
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

    /// The commands at the start of an entry. Each but the last ends in a comma.
    fn names(entry: &str) -> impl Iterator<Item = &str> {
        let count = 1 + entry.split(' ').take_while(|word| word.ends_with(',')).count();
        entry.split(' ').take(count).map(|word| word.trim_end_matches(','))
    }

    #[test]
    fn overview_lists_every_command_once() {
        let cli = Cli::command();
        let mut commands: Vec<&str> = cli.get_subcommands().map(Command::get_name).collect();
        // The right half starts in column 42. Commands are indented, and headings are not.
        let halves = COMMANDS.lines().flat_map(|line| <[&str; 2]>::from(line.split_at(line.len().min(42))));
        let mut listed: Vec<&str> =
            halves.filter_map(|half| half.strip_prefix("  ")).flat_map(names).collect();
        // The last line of the overview names the first, and the line of `cluster` stands for the second.
        listed.extend(["options", "status"]);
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
