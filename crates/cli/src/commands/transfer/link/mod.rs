//! `quorate link`: creates shovels, and operates the links of a virtual host.

mod create;
mod show;

pub(crate) use show::summary;

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use clap::{Args, Subcommand};
use create::CreateArgs;
use quorate_client::Client;
use quorate_client::v1::{self, LinkAction};

const EXAMPLES: &str = "\
A link is a task of a virtual host that moves messages, such as a shovel. The cluster runs it, also after a failover.

Examples:
  quorate link create to-archive --src-queue orders --dest-queue archive
  quorate link list --vhost shop
  quorate link describe to-archive
  quorate link pause to-archive
  quorate link delete to-archive";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum LinkCommand {
    /// Create or replace a shovel.
    Create(Box<CreateArgs>),
    /// List the links of a virtual host, with their states.
    List,
    /// Show the state, counters and definition of a link.
    Describe(LinkTarget),
    /// Stop a link until you resume it.
    Pause(LinkTarget),
    /// Start a paused link again.
    Resume(LinkTarget),
    /// Close the connections of a link, and open them again.
    Restart(LinkTarget),
    /// Delete a link.
    Delete {
        #[command(flatten)]
        target: LinkTarget,
        /// Also delete a link that has a queue of its own.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct LinkTarget {
    /// Name of the link.
    link: String,
    /// Decides between links with the same name, such as shovel.
    #[arg(long, value_name = "NAME")]
    component: Option<String>,
}

impl LinkTarget {
    /// Without a component, the name must be unique. For an unknown name, the next call fails.
    async fn key(&self, client: &Client) -> Result<v1::LinkKey, Failure> {
        if let Some(component) = &self.component {
            return Ok(v1::LinkKey::new(component, &self.link));
        }

        let links = client.links().await?.links;
        let components: Vec<&str> =
            links.iter().filter(|link| link.name() == self.link).map(v1::Link::component).collect();

        match components[..] {
            [] => Ok(v1::LinkKey::shovel(&self.link)),
            [component] => Ok(v1::LinkKey::new(component, &self.link)),
            _ => Err(Failure::Usage(format!(
                "several links have this name: add --component with one of {}",
                components.join(", ")
            ))),
        }
    }
}

pub(crate) async fn run(command: LinkCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;

    let (target, action, verb) = match command {
        LinkCommand::Create(create) => return create.run(&client, args.vhost(), output).await,
        LinkCommand::List => return output.list(&client.links().await?.links, show::COLUMNS),
        LinkCommand::Describe(target) => {
            return show::describe(&client, &target.key(&client).await?, output).await;
        }
        LinkCommand::Delete { target, yes } => return delete(&client, &target, yes, output).await,
        LinkCommand::Pause(target) => (target, LinkAction::Pause, "paused"),
        LinkCommand::Resume(target) => (target, LinkAction::Resume, "resumed"),
        LinkCommand::Restart(target) => (target, LinkAction::Restart, "restarted"),
    };

    let key = target.key(&client).await?;
    client.control_link(&key, action).await?;

    let request =
        v1::ControlLinkRequest { vhost: client.vhost_name(), key: Some(key), action: action.into() };
    output.result(format!("{verb} link {}", target.link), &request)
}

async fn delete(client: &Client, target: &LinkTarget, yes: bool, output: Output) -> Result<(), Failure> {
    let key = target.key(client).await?;
    let link = client.describe_link(&key).await?.link.unwrap_or_default();

    if link.owns_queue && !yes {
        let messages = match client.messages_of_link(&link).await {
            Some(count) => counted(count, "message"),
            None => "the messages".to_owned(),
        };
        return Err(Failure::Usage(format!(
            "this would delete {messages} that the link has not moved from {}: add --yes to delete them",
            link.source
        )));
    }

    client.delete_link(&key).await?;

    let request = v1::DeleteLinkRequest { vhost: client.vhost_name(), key: Some(key) };
    output.result(format!("deleted link {}", target.link), &request)
}
