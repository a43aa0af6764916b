//! `quorate quota`: sets, lists and deletes the limits on the publish rate and streams of a virtual host or user.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use clap::{Args, Subcommand};
use quorate_client::syntax::{format_size, parse_size};
use quorate_client::v1;
use quorate_client::v1::quota::Scope;

const EXAMPLES: &str = "\
Each node enforces a quota separately. Publishers that exceed a rate are slowed down. Streams beyond the
limit are refused with QUOTA_EXCEEDED.

Examples:
  quorate quota set --of-vhost shop --messages-per-second 5000 --bytes-per-second 10MB
  quorate quota set --of-user anna --streams-max 20
  quorate quota list
  quorate quota delete --of-vhost shop";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum QuotaCommand {
    /// Create or replace a quota.
    Set {
        #[command(flatten)]
        of: QuotaTarget,
        /// Maximum messages published per second.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
        messages_per_second: Option<u64>,
        /// Maximum bytes published per second, such as 10MB.
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        bytes_per_second: Option<u64>,
        /// Maximum number of open publisher and consumer streams.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        streams_max: Option<u32>,
    },
    /// List all quotas.
    List,
    /// Delete a quota.
    Delete(QuotaTarget),
}

/// The virtual host or user that a quota applies to.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct QuotaTarget {
    /// Virtual host that the quota applies to.
    #[arg(long, value_name = "NAME")]
    of_vhost: Option<String>,
    /// User that the quota applies to.
    #[arg(long, value_name = "NAME")]
    of_user: Option<String>,
}

impl QuotaTarget {
    fn into_scope(self) -> Option<Scope> {
        self.of_vhost.map(Scope::Vhost).or(self.of_user.map(Scope::User))
    }
}

pub(crate) async fn run(command: QuotaCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    match command {
        QuotaCommand::Set { of, messages_per_second, bytes_per_second, streams_max } => {
            let quota =
                v1::Quota { scope: of.into_scope(), messages_per_second, bytes_per_second, streams_max };
            client.put_quota(quota.clone()).await?;
            output.result(format!("set the quota of {}", target_name(&quota)), &quota)
        }
        QuotaCommand::List => output.list(&client.quotas().await?, COLUMNS),
        QuotaCommand::Delete(of) => {
            let quota = v1::Quota { scope: of.into_scope(), ..Default::default() };
            if let Some(scope) = quota.scope.clone() {
                client.delete_quota(scope).await?;
            }
            output.result(format!("{} now has no quota", target_name(&quota)), &quota)
        }
    }
}

const COLUMNS: &[Column<v1::Quota>] = &[
    ("APPLIES TO", target_name),
    ("MESSAGES/S", |quota| format_bound(quota.messages_per_second)),
    ("BYTES/S", |quota| quota.bytes_per_second.map_or_else(|| "-".to_owned(), format_size)),
    ("STREAMS", |quota| format_bound(quota.streams_max.map(u64::from))),
];

fn format_bound(bound: Option<u64>) -> String {
    bound.map_or_else(|| "-".to_owned(), |bound| bound.to_string())
}

fn target_name(quota: &v1::Quota) -> String {
    match &quota.scope {
        Some(Scope::Vhost(name)) => format!("virtual host {name}"),
        Some(Scope::User(name)) => format!("user {name}"),
        None => "(unknown)".to_owned(),
    }
}
