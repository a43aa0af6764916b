//! `quorate webhook`: creates webhooks, and replaces their signing keys. `quorate link` does everything else.

use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::secrets;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use quorate_client::syntax::{parse_duration, shovel_definition};
use quorate_client::{Client, Reason, v1};
use serde::Serialize;
use serde_json::Value as Json;
use std::path::PathBuf;
use std::time::Duration;

/// The name of the list of keys in a definition. The newest key is first.
const KEYS: &str = "dest-signature-secret";

/// As many bytes as the hash of a signature has.
const KEY_BYTES: usize = 32;

const EXAMPLES: &str = "\
A webhook posts each message of a queue to a URL, with a signature. It retries until the answer has a status 2xx.
The nodes must allow the host with --links-allow. Use `quorate link` to list, pause and delete webhooks.

Examples:
  quorate webhook create billing --queue invoices --url https://example.com/hook
  quorate webhook rotate billing             sign with a new key and the old one
  quorate webhook rotate billing --finish    stop signing with the old key";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum WebhookCommand {
    /// Post the messages of a queue to a URL.
    Create(CreateArgs),
    /// Replace the signing key of a webhook, in two steps.
    Rotate(RotateArgs),
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the webhook.
    webhook: String,
    /// Queue to consume.
    #[arg(long, value_name = "NAME")]
    queue: String,
    /// URL to post to, with http or https.
    #[arg(long, value_name = "URL")]
    url: String,
    /// Most requests at a time [default: 8].
    #[arg(long, value_name = "COUNT")]
    parallel: Option<u32>,
    /// Time for one request [default: 30s].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    request_timeout: Option<Duration>,
    /// File in the nodes' secrets directory with the server's authority.
    #[arg(long, value_name = "NAME")]
    server_ca: Option<String>,
    #[command(flatten)]
    key: KeyArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RotateArgs {
    /// Name of the webhook.
    webhook: String,
    /// Remove the old key, once the receiver has the new one.
    #[arg(long, conflicts_with = "key_file")]
    finish: bool,
    #[command(flatten)]
    key: KeyArgs,
}

#[derive(Args, Debug)]
struct KeyArgs {
    /// File with the signing key, or with secret:NAME [default: a new key].
    #[arg(long, value_name = "PATH")]
    key_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct Saved<'a> {
    name: &'a str,
    /// Only a key that the command has generated.
    signing_key: Option<&'a str>,
}

pub(crate) async fn run(command: WebhookCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;

    match command {
        WebhookCommand::Create(create) => create.run(&client, args.vhost(), output).await,
        WebhookCommand::Rotate(rotate) => rotate.run(&client, output).await,
    }
}

impl CreateArgs {
    async fn run(self, client: &Client, vhost: &str, output: Output) -> Result<(), Failure> {
        let name = &self.webhook;
        let link = v1::LinkKey::shovel(name);
        if !self.url.starts_with("http://") && !self.url.starts_with("https://") {
            return Err(Failure::Usage("the URL must start with http:// or https://".to_owned()));
        }

        // A new key would make the receiver refuse every request.
        match client.describe_link(&link).await {
            Ok(details) if self.key.key_file.is_some() && details.link.as_ref().is_some_and(is_webhook) => {}
            Ok(_) => {
                let text = format!(
                    "link {name} already exists: delete it, or keep the key of a webhook with --key-file"
                );
                return Err(Failure::Usage(text));
            }
            Err(error) if error.refusal().reason == Reason::LinkNotFound => {}
            Err(error) => return Err(error.into()),
        }

        let key = self.key.read_or_generate()?;
        let others = [
            ("src-prefetch-count", Json::from(self.parallel)),
            ("dest-timeout", self.request_timeout.map(|timeout| timeout.as_secs()).into()),
            ("dest-cacertfile", self.server_ca.into()),
            (KEYS, vec![key.as_str()].into()),
        ];
        let others = Json::from_iter(others.into_iter().filter(|(_, value)| !value.is_null())).to_string();

        let ends = [("src-queue", self.queue.as_str()), ("dest-uri", self.url.as_str())];
        let definition = shovel_definition(vhost, ends, [others.as_str()]).map_err(Failure::Usage)?;
        let is_new = client.put_link(&link, &definition, None).await?;

        let verb = if is_new { "created" } else { "saved" };
        self.key.report(name, &format!("{verb} webhook {name}"), &key, output)
    }
}

impl RotateArgs {
    async fn run(self, client: &Client, output: Output) -> Result<(), Failure> {
        let name = &self.webhook;
        let link = v1::LinkKey::shovel(name);
        if !client.describe_link(&link).await?.link.as_ref().is_some_and(is_webhook) {
            return Err(Failure::Usage(format!("link {name} is not a webhook")));
        }

        let stored = client.link_definition(&link).await?;
        let mut definition: Json = stored.parse().unwrap_or_default();
        let mut keys = match definition[KEYS].take() {
            Json::Array(keys) => keys,
            Json::Null => Vec::new(),
            key => vec![key],
        };

        let new_key = (!self.finish).then(|| self.key.read_or_generate()).transpose()?;
        match &new_key {
            None => keys.truncate(1),
            Some(key) if keys.len() < 2 => keys.insert(0, key.as_str().into()),
            Some(_) => {
                return Err(Failure::Usage(format!(
                    "webhook {name} already has two keys: use --finish first"
                )));
            }
        }
        definition[KEYS] = keys.into();
        client.put_link(&link, &definition.to_string(), None).await?;

        match new_key {
            None => output.result(
                format!("webhook {name} signs only with its new key"),
                &Saved { name, signing_key: None },
            ),
            Some(key) => self.key.report(
                name,
                &format!("webhook {name} signs with both keys until --finish"),
                &key,
                output,
            ),
        }
    }
}

impl KeyArgs {
    fn read_or_generate(&self) -> Result<String, Failure> {
        match &self.key_file {
            Some(path) => Ok(secrets::from_file(path)?.trim().to_owned()),
            None => Ok(format!(
                "whsec_{}",
                STANDARD.encode(secrets::random_bytes::<KEY_BYTES>().map_err(Failure::Output)?)
            )),
        }
    }

    /// Prints the key only if it is new.
    fn report(&self, name: &str, summary: &str, key: &str, output: Output) -> Result<(), Failure> {
        let new_key = self.key_file.is_none().then_some(key);
        let text =
            new_key.map_or(summary.to_owned(), |key| format!("{summary}; give its receiver the key {key}"));

        output.result(text, &Saved { name, signing_key: new_key })
    }
}

fn is_webhook(link: &v1::Link) -> bool {
    link.kind == "webhook"
}
