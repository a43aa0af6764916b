//! The entry point: parses the command line, dispatches to the command and turns its result into an exit status.

use crate::app::args::{Cli, Command};
use crate::app::environment::warn_about_unknown_variables;
use crate::app::parse::{Invocation, parse};
use crate::app::rabbitmq_checks;
use crate::app::{help, not_found};
use crate::commands::access::profile::ProfileCommand;
use crate::commands::cluster::ClusterCommand;
use crate::commands::topology::binding::BindingCommand;
use crate::commands::{access, cluster, completion, messages, topology, transfer};
use crate::output::Output;
use crate::output::failure::{Exit, Failure};
use crate::process::runtime::{Work, block_on};
use clap::CommandFactory;
use quorate_client::Reason;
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
        Err(failure) => {
            let exit = output.failure(&failure);
            if failure.code() == Reason::Unauthenticated.code()
                && let Some(hint) = invocation.client.and_then(|client| client.access.login_hint())
            {
                output.note(format!("hint: {hint}"));
            }
            exit.into()
        }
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
            return cluster::serve::run(*args, output);
        }
        Command::Token(args) => return access::token::run(args, output),
        Command::Profile(ProfileCommand::List) => return access::profile::list(output),
        Command::Completion(args) => return completion::run(&args, Cli::command(), output),
        Command::Options => return output.text(help::common_options()),
        Command::Health(args) => Box::pin(cluster::health::run(args, output)),
        Command::Dev(args) => Box::pin(cluster::dev::run(args, output)),
        Command::Topic(args) => Box::pin(topology::topic::run(args, client()?, output)),
        Command::Queue(args) => Box::pin(topology::queue::run(args, client()?, output)),
        Command::Top(args) => Box::pin(cluster::top::run(args, output)),
        Command::Vhost(args) => Box::pin(topology::vhost::run(args, client()?, output)),
        Command::Binding(BindingCommand::List) => Box::pin(topology::binding::list(client()?, output)),
        Command::Policy(args) => Box::pin(topology::policy::run(args, client()?, output)),
        Command::Link(args) => Box::pin(transfer::link::run(args, client()?, output)),
        Command::Mqtt(args) => Box::pin(topology::mqtt::run(args, client()?, output)),
        Command::Webhook(args) => Box::pin(transfer::webhook::run(args, client()?, output)),
        Command::Permission(args) => {
            Box::pin(access::permission::run(args, client()?, invocation.typed_vhost(), output))
        }
        Command::Search(args) => Box::pin(topology::search::run(args, output)),
        Command::Tail(args) => Box::pin(messages::tail::run(args, output)),
        Command::Trace(args) => Box::pin(messages::trace::run(args, output)),
        Command::Status(args) => Box::pin(cluster::run(ClusterCommand::Status(args), None, output)),
        Command::Quota(args) => Box::pin(access::quota::run(args, client()?, output)),
        Command::Producer(args) => Box::pin(messages::producer::run(args, client()?, output)),
        Command::Connection(args) => Box::pin(access::connection::run(args, client()?, output)),
        Command::User(args) => Box::pin(access::user::run(args, client()?, output)),
        Command::Role(args) => Box::pin(access::role::run(args, client()?, output)),
        Command::Publish(args) => messages::publish::run(args, output),
        Command::Request(args) => Box::pin(messages::request::run(args, output)),
        Command::Consume(args) => messages::consume::run(args, output),
        Command::Redrive(args) => Box::pin(messages::dead_letters::redrive(args, output)),
        Command::Discard(args) => Box::pin(messages::dead_letters::discard(args, output)),
        Command::Move(args) => transfer::move_messages::run(args, output),
        Command::Read(args) => messages::read::run(args, output),
        Command::Cluster(args) => Box::pin(cluster::run(args, invocation.typed_vhost(), output)),
        Command::Backup(args) => Box::pin(transfer::backup::run(args, output)),
        Command::Restore(args) => Box::pin(transfer::restore::run(args, output)),
        Command::Definitions(args) => {
            Box::pin(transfer::definitions::run(args, client()?, invocation.typed_vhost(), output))
        }
        Command::Migrate(args) => Box::pin(transfer::migrate::run(args, invocation.typed_vhost(), output)),
        Command::Export(args) => transfer::export::run(args, output),
        Command::Import(args) => transfer::import::run(args, output),
        Command::Bench(args) => cluster::bench::run(args, output),
        Command::Prove(args) => cluster::prove::run(args, output),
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
