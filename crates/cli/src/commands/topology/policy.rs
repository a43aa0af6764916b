//! `quorate policy`: manages the policies and operator policies of a virtual host.

use crate::commands::configure::{Confirmation, suggest_yes};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted};
use clap::{Args, Subcommand};
use quorate_client::syntax::{format_arguments, parse_arguments};
use quorate_client::{ConfigureMode, v1};

const EXAMPLES: &str = "\
A policy gives arguments to all queues or exchanges whose names match a pattern, as in RabbitMQ. Of the policies that
match a name, only the one with the highest priority applies.

Examples:
  quorate policy set retries '^orders\\.' dead-letter-exchange=failed delivery-limit=5 --apply-to queues
  quorate policy set limit '.*' '{\"max-length\": 100000}' --operator --vhost shop
  quorate policy list --vhost shop
  quorate policy delete retries";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum PolicyCommand {
    /// Create or replace a policy.
    Set {
        #[command(flatten)]
        target: PolicyTarget,
        /// Regular expression for the names that the policy applies to.
        pattern: String,
        /// Keys and values, such as max-length=1000, or a JSON object.
        #[arg(value_name = "KEY=VALUE", required = true)]
        definition: Vec<String>,
        /// One of all, queues, classic_queues, quorum_queues, streams and exchanges.
        #[arg(long, value_name = "OBJECTS", default_value = "all")]
        apply_to: String,
        /// Decides between policies that match the same name.
        #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
        priority: i64,
    },
    /// List the policies and operator policies of a virtual host.
    List,
    /// Delete a policy.
    #[command(alias = "clear")]
    Delete(PolicyTarget),
}

#[derive(Args, Debug)]
pub(crate) struct PolicyTarget {
    /// Name of the policy.
    policy: String,
    /// An operator policy, whose limits applications cannot exceed.
    #[arg(long)]
    operator: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl PolicyTarget {
    fn to_proto(&self) -> v1::Policy {
        v1::Policy { name: self.policy.clone(), is_operator: self.operator, ..Default::default() }
    }

    /// `verb` says what has happened to the policy.
    fn report(&self, verb: &str, change: &v1::ChangePolicyResponse, output: Output) -> Result<(), Failure> {
        let removed = change.removed_messages;
        let is_dry_run = matches!(self.confirmation.mode(), ConfigureMode::DryRun);
        let messages = counted(removed, "waiting message");

        let text = if is_dry_run {
            format!("the change would remove {messages}")
        } else if removed > 0 {
            format!("{verb} policy {} and removed {messages}", self.policy)
        } else {
            format!("{verb} policy {}", self.policy)
        };
        output.result(text, change)
    }
}

pub(crate) async fn run(command: PolicyCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;

    match command {
        PolicyCommand::Set { target, pattern, definition, apply_to, priority } => {
            let definition =
                parse_arguments(definition.iter().map(String::as_str)).map_err(Failure::Usage)?;
            let policy = v1::Policy { pattern, apply_to, priority, definition, ..target.to_proto() };
            let request = v1::ChangePolicyRequest { policy: Some(policy), ..Default::default() };

            let change = client.change_policy(request, target.confirmation.mode()).await;
            target.report("saved", &change.map_err(suggest_yes)?, output)
        }
        PolicyCommand::List => output.list(&client.get_vhost_settings().await?.policies, COLUMNS),
        PolicyCommand::Delete(target) => {
            let policy = Some(target.to_proto());
            let request = v1::ChangePolicyRequest { policy, delete: true, ..Default::default() };

            let change = client.change_policy(request, target.confirmation.mode()).await;
            target.report("deleted", &change.map_err(suggest_yes)?, output)
        }
    }
}

const COLUMNS: &[Column<v1::Policy>] = &[
    ("POLICY", |policy| policy.name.clone()),
    ("OPERATOR", |policy| if policy.is_operator { "yes" } else { "no" }.to_owned()),
    ("PATTERN", |policy| policy.pattern.clone()),
    ("APPLY TO", |policy| policy.apply_to.clone()),
    ("PRIORITY", |policy| policy.priority.to_string()),
    ("DEFINITION", |policy| format_arguments(&policy.definition).join(" ")),
];
