//! `quorate request`: publishes a message and prints the consumer's reply.

use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{ContentDocument, raw_line};
use clap::Args;
use quorate_client::Message;

const EXAMPLES: &str = "\
Publishes the request like any other message and prints the reply. If no reply
arrives within --timeout, the request may still have been processed.

Examples:
  quorate request questions 'six times nine'
  quorate consume questions --reply-with 42          reply from another terminal";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RequestArgs {
    /// Topic to publish the request to.
    topic: String,
    /// Content of the request.
    message: String,
    /// Routing key: words separated by dots.
    #[arg(long, short = 's', value_name = "KEY", default_value = "")]
    routing_key: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: RequestArgs, output: Output) -> Result<(), Failure> {
    let client = args.client.connect().await?;
    let message = Message::new(args.message).routing_key(args.routing_key);
    let reply = client.request(&args.topic, message, args.client.timeout).await?;
    if output.is_json() {
        output.document(&ContentDocument::new(&reply))
    } else {
        output.bytes(&raw_line(&reply))
    }
}
