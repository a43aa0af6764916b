//! The common options for connecting to a cluster, and the clients that commands create from them.

use crate::config::rabbitmq;
use crate::connect::access::AccessArgs;
use crate::output::COMMON_OPTIONS;
use crate::output::failure::Failure;
use clap::{Args, Command};
use quorate_client::{Client, ClientOptions, Credentials};
use quorate_node::DefaultUser;
use quorate_types::VhostName;
use std::time::Duration;

const LOCAL_NODES: &str = "127.0.0.1:7411,127.0.0.1:7412,127.0.0.1:7413";

/// The common options for connecting to a cluster.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClientArgs {
    /// Addresses of nodes; one reachable node is enough.
    #[arg(long, value_name = "HOST:PORT,…", env = "QUORATE_NODES", value_delimiter = ',')]
    #[arg(default_value = LOCAL_NODES, help_heading = COMMON_OPTIONS)]
    pub(crate) nodes: Vec<String>,
    /// Virtual host of the topics and queues.
    #[arg(short = 'p', long, value_name = "NAME", env = "QUORATE_VHOST", default_value = VhostName::DEFAULT)]
    #[arg(help_heading = COMMON_OPTIONS)]
    vhost: String,
    /// How long to retry before the command fails.
    #[arg(long, value_name = "DURATION", env = "QUORATE_TIMEOUT", default_value = "15s",
          value_parser = quorate_client::syntax::parse_duration, help_heading = COMMON_OPTIONS)]
    pub(crate) timeout: Duration,
    /// Name to show in lists of connections and consumers.
    #[arg(long, value_name = "NAME", env = "QUORATE_CLIENT_NAME", help_heading = COMMON_OPTIONS)]
    client_name: Option<String>,
    #[command(flatten)]
    pub(crate) access: AccessArgs,
}

impl ClientArgs {
    /// Adds these options to a subcommand, for a command such as `topic`, whose subcommands all connect to a cluster.
    /// `Invocation::client` holds the parsed values.
    pub(crate) fn add_to(subcommand: Command) -> Command {
        // `augment_args` on the subcommand itself would also replace its description.
        subcommand.args(Self::augment_args(Command::default()).get_arguments())
    }

    /// The virtual host that the options select.
    pub(crate) fn vhost(&self) -> &str {
        &self.vhost
    }

    /// Whether the user allows passwords to be sent to other machines without TLS.
    pub(crate) fn is_insecure(&self) -> bool {
        self.access.insecure
    }

    /// Returns a client for one command, after a node has answered.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let client = self.lazy_client()?;
        client.status().await?;
        Ok(client)
    }

    /// The virtual host of [`Self::container_user`].
    pub(crate) fn container_vhost(&self) -> Option<String> {
        self.container_user().map(|user| user.virtual_host)
    }

    /// The first user of the node in this container. Its password never goes to another address, and replaces no other login.
    fn container_user(&self) -> Option<DefaultUser> {
        let AccessArgs { user, token_file, cert, .. } = &self.access;
        let has_login = user.is_some() || token_file.is_some() || cert.is_some();

        (!has_login && self.nodes.join(",") == LOCAL_NODES).then(rabbitmq::container_user).flatten()
    }

    /// Returns a client that connects on first use.
    pub(crate) fn lazy_client(&self) -> Result<Client, Failure> {
        let mut options = ClientOptions {
            vhost: self.vhost().to_owned(),
            name: self.client_name.clone().unwrap_or_default(),
            call_timeout: self.timeout,
            attempt_timeout: self.timeout.min(ClientOptions::default().attempt_timeout),
            ..self.access.options()?
        };

        if let Some(user) = self.container_user() {
            options.credentials = Credentials::password(&user.name, &user.password).ok();
        }
        Ok(Client::new(&self.nodes, options)?)
    }
}
