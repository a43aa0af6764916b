//! The options with which `queue create` and `topic create` declare an object as an AMQP client does.

use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax::parse_arguments;
use quorate_client::{Client, v1};
use serde_json::json;

const HEADING: &str = "AMQP declaration";

// The options that queues and exchanges share. Each command has its own `--type`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct DeclarationArgs {
    /// An AMQP argument, or a JSON object of them; may be repeated.
    #[arg(long = "argument", visible_alias = "arguments", value_name = "NAME=VALUE", help_heading = HEADING)]
    arguments: Vec<String>,
    /// Delete it when its last consumer or binding is removed.
    #[arg(long, help_heading = HEADING)]
    auto_delete: bool,
    /// Match applications that declare it as not durable.
    #[arg(long, help_heading = HEADING)]
    transient: bool,
}

#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct QueueDeclarationArgs {
    /// Declare a queue of this type, as an AMQP client does.
    #[arg(long = "type", value_name = "TYPE", value_parser = ["classic", "quorum", "stream"], help_heading = HEADING)]
    queue_type: Option<String>,
    #[command(flatten)]
    common: DeclarationArgs,
}

#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct ExchangeDeclarationArgs {
    /// Declare an exchange of this type: direct, fanout, topic, headers or x-….
    #[arg(long = "type", value_name = "TYPE", help_heading = HEADING)]
    exchange_type: Option<String>,
    /// Accept messages only from other exchanges.
    #[arg(long, help_heading = HEADING)]
    internal: bool,
    #[command(flatten)]
    common: DeclarationArgs,
}

impl QueueDeclarationArgs {
    /// Whether any of the options was given.
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub(super) async fn declare(self, client: &Client, name: &str) -> Result<(), Failure> {
        let request = v1::DeclareQueueRequest {
            queue: name.to_owned(),
            queue_type: self.queue_type.clone().unwrap_or_default(),
            transient: self.common.transient,
            auto_delete: self.common.auto_delete,
            arguments: self.common.arguments_json()?,
            ..Default::default()
        };

        Ok(client.declare_queue(request).await?)
    }
}

impl ExchangeDeclarationArgs {
    /// Whether any of the options was given.
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub(super) async fn declare(self, client: &Client, name: &str, output: Output) -> Result<(), Failure> {
        let request = v1::DeclareExchangeRequest {
            exchange: name.to_owned(),
            exchange_type: self.exchange_type.clone().unwrap_or_default(),
            transient: self.common.transient,
            auto_delete: self.common.auto_delete,
            internal: self.internal,
            arguments: self.common.arguments_json()?,
            ..Default::default()
        };
        client.declare_exchange(request).await?;

        output.result(
            format!("exchange {name} is ready"),
            &json!({ "topic": name, "type": self.exchange_type }),
        )
    }
}

impl DeclarationArgs {
    fn arguments_json(&self) -> Result<String, Failure> {
        parse_arguments(self.arguments.iter().map(String::as_str)).map_err(Failure::Usage)
    }
}

/// The error for a declaration that is combined with Quorate's own settings, which an application could not declare.
pub(super) fn mixed_with_settings() -> Failure {
    let text = "an AMQP declaration cannot have Quorate's own settings: write them as --argument NAME=VALUE";

    Failure::Usage(text.to_owned())
}
