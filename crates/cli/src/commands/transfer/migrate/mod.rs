//! `quorate migrate`: moves the definitions and the messages of a running RabbitMQ to Quorate.
//!
//! Links on the cluster move the messages. The command only compares both brokers in rounds, and takes the next step for each
//! queue (`treatment`). Each step can be repeated, so the command can be interrupted at any point, and run again.
//!
//! A look at RabbitMQ cannot show that its applications have left, because some connect only for a moment. So only `--finish`
//! drains the queues and ends the migration.

mod address;
mod api;
pub(super) mod definitions;
mod delays;
mod delivery_limits;
mod host;
mod leftovers;
mod migration;
mod plan;
mod progress;
mod record;
mod snapshot;
#[cfg(test)]
mod tests;
mod treatment;
mod unchecked;

use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::secrets;
use address::{AmqpAddress, ApiAddress};
use api::Api;
use clap::Args;
use definitions::Definitions;
use host::Source;
use migration::Migration;
use quorate_node::ExternalTls;
use ring::digest::{SHA256, digest};
use serde_json::Value as Json;
use std::io::IsTerminal;
use std::path::PathBuf;

/// Begins the names of the links in Quorate, and of the migration's policies and global parameters in RabbitMQ.
const NAME_PREFIX: &str = "quorate-migrate-";

const EXAMPLES: &str = "\
Shows a plan, imports the definitions, creates a link for each queue, and shows the progress until you interrupt it.
Run it again to import what is new. Move the consumers to Quorate, and after them the publishers. Then run it with
--finish. Without --vhost, it moves all virtual hosts. The nodes must have RabbitMQ's AMQP port in --links-allow.

Examples:
  quorate migrate https://admin@rabbitmq.internal:15671 --vhost shop --dry-run
  quorate migrate https://admin@rabbitmq.internal:15671 --vhost shop
  quorate migrate https://admin@rabbitmq.internal:15671 --vhost shop --finish
  quorate migrate https://admin@rabbitmq.internal:15671 --vhost shop --cancel";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MigrateArgs {
    /// RabbitMQ's management API, with the name of an administrator.
    url: String,
    /// File with that administrator's password [default: ask for it].
    #[arg(long, value_name = "PATH")]
    source_password_file: Option<PathBuf>,
    /// Certificate authorities of the management API (PEM) [default: the public ones].
    #[arg(long, value_name = "PATH")]
    source_ca: Option<PathBuf>,
    /// RabbitMQ's AMQP port, as the nodes reach it [default: ask RabbitMQ].
    #[arg(long, value_name = "URL")]
    amqp_url: Option<String>,
    /// Move this queue despite its delivery limit, delay or length limit.
    #[arg(long, value_name = "QUEUE")]
    force: Vec<String>,
    /// Continue even if a virtual host, queue, exchange or binding is skipped.
    #[arg(long)]
    allow_skipped: bool,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Consent to the plan without being asked.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Drain the queues and end the migration, once all applications have moved.
    #[arg(long, conflicts_with = "cancel")]
    finish: bool,
    /// Delete the links of a migration, and restore RabbitMQ's delivery limits.
    #[arg(long, conflicts_with = "dry_run")]
    cancel: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: MigrateArgs, vhost: Option<&str>, output: Output) -> Result<(), Failure> {
    // The definitions and the links contain passwords.
    args.client.lazy_client()?.check_can_send_password()?;

    let (source, overview) = connect(&args).await?;
    let client = args.client.connect().await?;

    let definitions = Definitions::fetch(&source.api).await?;
    let mut migration =
        Migration::new(source, &definitions, vhost.map(str::to_owned), client, output).await?;
    if args.cancel {
        return migration.cancel().await;
    }

    migration.check_is_other_cluster(&overview)?;
    let import = migration.plan(&definitions).await?;
    drop(definitions);
    import.check(args.allow_skipped)?;
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        ask_for_consent()?;
    }

    migration.import(&import, args.allow_skipped).await?;
    migration.move_messages().await
}

/// Also returns the answer to `/api/overview`.
async fn connect(args: &MigrateArgs) -> Result<(Source, Json), Failure> {
    let (address, mut login) = ApiAddress::parse(&args.url)?;
    if !address.is_private() && !args.client.is_insecure() {
        return Err(Failure::Usage(format!(
            "refusing to send a password to {} in plain text; use https, or allow it with --insecure",
            address.host_and_port()
        )));
    }
    if args.source_password_file.is_some() || login.password.is_none() {
        let question = format!("Password of {} on RabbitMQ: ", login.user);
        login.password = Some(secrets::password(&question, args.source_password_file.as_deref())?);
    }

    let tls = address.has_tls.then(|| ExternalTls { ca: args.source_ca.clone(), identity: None });
    let api = Api::new(address.clone(), tls, &login, args.client.timeout);

    let overview = api.get("overview").await?;
    if overview["disable_stats"] == true {
        return Err(Failure::SourceRefused(
            "RabbitMQ collects no statistics, so its applications cannot be told from the links: set \
             management_agent.disable_metrics_collector and management.disable_stats to false"
                .to_owned(),
        ));
    }

    let amqp = match &args.amqp_url {
        Some(url) => AmqpAddress::parse(url, &login)?,
        None => AmqpAddress::discover(&address, &overview, &login)?,
    };
    let forced = args.force.iter().cloned().collect();
    let mut listeners = overview["listeners"].as_array().into_iter().flatten();
    let serves_mqtt =
        listeners.any(|listener| listener["protocol"].as_str().is_some_and(|name| name.contains("mqtt")));

    Ok((Source { api, amqp, forced, is_finishing: args.finish, serves_mqtt }, overview))
}

fn ask_for_consent() -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::Usage("nothing was changed: add --yes to consent to this plan".to_owned()));
    }

    match secrets::prompt("Continue? [y/N] ")?.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::Usage("nothing was changed, because the plan was declined".to_owned())),
    }
}

/// A short name for a text, which is the same in every run.
fn fingerprint(text: &str) -> String {
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
}
