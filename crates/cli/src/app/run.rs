//! The entry point: parses the command line, dispatches to the command and turns its result into an exit status.

use crate::app::args::{Cli, Command};
use crate::app::environment::warn_about_unknown_variables;
use crate::app::parse::{Invocation, parse};
use crate::app::rabbitmq_checks;
use crate::app::{help, not_found};
use crate::commands;
use crate::commands::binding::BindingCommand;
use crate::commands::cluster::ClusterCommand;
use crate::commands::profile::ProfileCommand;
use crate::output::Output;
use crate::output::failure::{Exit, Failure};
use crate::process::runtime::{Work, block_on};
use clap::CommandFactory;
use std::process::ExitCode;

/// Parses the command line, runs the command and returns its exit status.
pub fn main() -> ExitCode {
    let Some(arguments) = rabbitmq_checks::translate(std::env::args_os().collect()) else {
        eprintln!("{}", rabbitmq_checks::NOT_FOUND);
        return rabbitmq_checks::NOT_FOUND_STATUS.into();
    };

    let (cli, invocation) = match parse(arguments) {
        Ok(parsed) => parsed,
        Err(exit) => return exit.into(),
    };
    let output = Output::new(cli.output);
    match run(cli, &invocation, output) {
        Ok(()) => Exit::Success.into(),
        Err(failure) => output.failure(&failure).into(),
    }
}

fn run(cli: Cli, invocation: &Invocation, output: Output) -> Result<(), Failure> {
    // Returns the connection options of a command such as `topic`, whose subcommands get them from
    // `ClientArgs::add_to`. For those commands, `invocation.client` is always set.
    let client = || invocation.client.clone().ok_or(Failure::Usage("no node was given".to_owned()));
    let work: Work<'_> = match cli.command {
        // `serve` builds its own runtime, with the configured number of threads.
        Command::Serve(args) => {
            warn_about_unknown_variables(output);
            return commands::serve::run(*args, output);
        }
        Command::Token(args) => return commands::token::run(args, output),
        Command::Profile(ProfileCommand::List) => return commands::profile::list(output),
        Command::Completion(args) => return commands::completion::run(&args, Cli::command(), output),
        Command::Options => return output.text(help::common_options()),
        Command::Health(args) => Box::pin(commands::health::run(args, output)),
        Command::Dev(args) => Box::pin(commands::dev::run(args, output)),
        Command::Topic(args) => Box::pin(commands::topic::run(args, client()?, output)),
        Command::Queue(args) => Box::pin(commands::queue::run(args, client()?, output)),
        Command::Top(args) => Box::pin(commands::top::run(args, output)),
        Command::Vhost(args) => Box::pin(commands::vhost::run(args, client()?, output)),
        Command::Binding(BindingCommand::List) => Box::pin(commands::binding::list(client()?, output)),
        Command::Policy(args) => Box::pin(commands::policy::run(args, client()?, output)),
        Command::Link(args) => Box::pin(commands::link::run(args, client()?, output)),
        Command::Mqtt(args) => Box::pin(commands::mqtt::run(args, client()?, output)),
        Command::Webhook(args) => Box::pin(commands::webhook::run(args, client()?, output)),
        Command::Permission(args) => {
            Box::pin(commands::permission::run(args, client()?, invocation.typed_vhost(), output))
        }
        Command::Search(args) => Box::pin(commands::search::run(args, output)),
        Command::Trace(args) => Box::pin(commands::trace::by_id(args, output)),
        Command::Status(args) => Box::pin(commands::cluster::run(ClusterCommand::Status(args), None, output)),
        Command::Quota(args) => Box::pin(commands::quota::run(args, client()?, output)),
        Command::Producer(args) => Box::pin(commands::producer::run(args, client()?, output)),
        Command::Connection(args) => Box::pin(commands::connection::run(args, client()?, output)),
        Command::User(args) => Box::pin(commands::user::run(args, client()?, output)),
        Command::Role(args) => Box::pin(commands::role::run(args, client()?, output)),
        Command::Publish(args) => commands::publish::run(args, output),
        Command::Request(args) => Box::pin(commands::request::run(args, output)),
        Command::Consume(args) => commands::consume::run(args, output),
        Command::Redrive(args) => Box::pin(commands::dead_letters::redrive(args, output)),
        Command::Discard(args) => Box::pin(commands::dead_letters::discard(args, output)),
        Command::Move(args) => commands::move_messages::run(args, output),
        Command::Read(args) => commands::read::run(args, output),
        Command::Cluster(args) => Box::pin(commands::cluster::run(args, invocation.typed_vhost(), output)),
        Command::Backup(args) => Box::pin(commands::backup::run(args, output)),
        Command::Restore(args) => Box::pin(commands::restore::run(args, output)),
        Command::Definitions(args) => {
            Box::pin(commands::definitions::run(args, client()?, invocation.typed_vhost(), output))
        }
        Command::Migrate(args) => Box::pin(commands::migrate::run(args, invocation.typed_vhost(), output)),
        Command::Export(args) => commands::export::run(args, output),
        Command::Import(args) => commands::import::run(args, output),
        Command::Bench(args) => commands::bench::run(args, output),
        Command::Prove(args) => commands::prove::run(args, output),
    };
    block_on(
        None,
        Box::pin(async {
            match work.await {
                Ok(()) => Ok(()),
                Err(failure) => Err(not_found::explain(failure, invocation).await),
            }
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::num::NonZeroUsize;
    use tokio::runtime::Handle;

    #[test]
    fn runtime_has_the_requested_number_of_threads() {
        let ran = block_on(
            NonZeroUsize::new(3),
            Box::pin(async {
                assert_eq!(Handle::current().metrics().num_workers(), 3);
                Ok(())
            }),
        );
        assert!(ran.is_ok());
    }
}
