//! `quorate link create`: creates a shovel from options that are named after RabbitMQ's keys.

use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::input;
use clap::Args;
use quorate_client::syntax::{Command, shovel_definition};
use quorate_client::{Client, v1};
use quorate_node::decode_json_value;
use std::path::PathBuf;

const EXAMPLES: &str = "\
A shovel consumes messages from its source, and acks each after its destination has confirmed it. An end without a URI
is in this virtual host. The nodes must allow any other host with --links-allow.

Other users of this machine can see a command line. Keep a password out of it with --file, or with secret:NAME.

Examples:
  quorate link create to-archive --src-queue orders --dest-queue archive
  quorate link create to-eu --src-queue orders --dest-uri amqps://app:secret:eu@eu.example.com --dest-queue orders
  quorate link create copy --src-exchange events --src-exchange-key '#' --dest-queue audit reconnect-delay=10
  quorate link create from-rabbitmq --file shovel.json";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CreateArgs {
    /// Name of the shovel.
    link: String,
    /// Further keys of RabbitMQ's shovels, such as src-prefetch-count=100.
    #[arg(value_name = "KEY=VALUE")]
    others: Vec<String>,
    /// Server and virtual host of the source [default: this virtual host].
    #[arg(long, value_name = "URI")]
    src_uri: Option<String>,
    /// Queue to consume.
    #[arg(long, value_name = "NAME", conflicts_with = "src_exchange")]
    src_queue: Option<String>,
    /// Exchange whose messages to copy, through a queue of the shovel.
    #[arg(long, value_name = "NAME")]
    src_exchange: Option<String>,
    /// Binding key for --src-exchange.
    #[arg(long, value_name = "KEY", requires = "src_exchange")]
    src_exchange_key: Option<String>,
    /// Server and virtual host of the destination [default: this virtual host].
    #[arg(long, value_name = "URI")]
    dest_uri: Option<String>,
    /// Queue to publish to.
    #[arg(long, value_name = "NAME", conflicts_with = "dest_exchange")]
    dest_queue: Option<String>,
    /// Exchange to publish to [default: that of each message].
    #[arg(long, value_name = "NAME")]
    dest_exchange: Option<String>,
    /// Routing key to publish with [default: that of each message].
    #[arg(long, value_name = "KEY", conflicts_with = "dest_queue")]
    dest_exchange_key: Option<String>,
    /// Read keys from this JSON object, or `-` for standard input.
    #[arg(long, short, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Move no message until `quorate link resume`.
    #[arg(long)]
    paused: bool,
}

impl CreateArgs {
    pub(super) async fn run(&self, client: &Client, vhost: &str, output: Output) -> Result<(), Failure> {
        let definition = self.definition(vhost).await?;
        let key = v1::LinkKey::shovel(&self.link);
        let is_new = client.put_link(&key, &definition, self.paused.then_some(true)).await?;

        let verb = if is_new { "created" } else { "saved" };
        let describe = Command::new("link describe").argument(&self.link).vhost(vhost);
        output.result(
            format!("{verb} shovel {}; check it with `{describe}`", self.link),
            &v1::PutLinkResponse { is_new },
        )
    }

    async fn definition(&self, virtual_host: &str) -> Result<String, Failure> {
        let from_file = match &self.file {
            Some(path) => input::read_text(path).await?,
            None => String::new(),
        };
        let others = [&from_file].into_iter().chain(&self.others).map(String::as_str);

        let options = [
            ("src-uri", &self.src_uri),
            ("src-queue", &self.src_queue),
            ("src-exchange", &self.src_exchange),
            ("src-exchange-key", &self.src_exchange_key),
            ("dest-uri", &self.dest_uri),
            ("dest-queue", &self.dest_queue),
            ("dest-exchange", &self.dest_exchange),
            ("dest-exchange-key", &self.dest_exchange_key),
        ];
        let texts = options.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));

        shovel_definition(virtual_host, texts, others).map_err(|problem| {
            match self.file.as_ref().zip(decode_json_value(from_file.as_bytes()).err()) {
                Some((path, refusal)) => {
                    Failure::Usage(format!("cannot use {}: {}", path.display(), refusal.message))
                }
                None => Failure::Usage(problem),
            }
        })
    }
}
