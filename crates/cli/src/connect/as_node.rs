//! The option `--as-node`, with which a command calls a node without a login.

use crate::config::{RawSettings, Settings, read};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use clap::{Args, Command, FromArgMatches};
use quorate_client::{Client, ClientOptions};
use quorate_node::{Config, connect_as_node};
use std::path::PathBuf;

/// The option `--as-node`. It gives no access beyond that of the node's key, with which anybody can call the peer port.
#[derive(Args, Debug)]
pub(crate) struct AsNodeArgs {
    /// Use the node of this configuration file, and its identity.
    ///
    /// Needs no user, and ignores --nodes and any login: the command calls the node's peer port with the node's own certificate.
    /// Environment variables override the file, as for `quorate serve`.
    #[arg(long, value_name = "PATH")]
    as_node: Option<PathBuf>,
}

impl AsNodeArgs {
    /// The settings of the node. `None` without the option.
    pub(crate) fn config(&self) -> Result<Option<Config>, Failure> {
        let Some(file) = &self.as_node else { return Ok(None) };

        let variables = RawSettings::augment_args(Command::new("serve"))
            .try_get_matches_from(["serve"])
            .and_then(|matches| RawSettings::from_arg_matches(&matches))
            .map_err(|error| Failure::Usage(error.to_string()))?;

        Ok(Some(Settings::resolve(variables.or(read(file)?))?.node))
    }

    /// Returns a client that connects on first use. Without the option, that is the ordinary client of `args`.
    pub(crate) fn lazy_client(&self, args: &ClientArgs) -> Result<Client, Failure> {
        match self.config()? {
            Some(config) => client_as_node(&config, args),
            None => args.lazy_client(),
        }
    }
}

/// Returns a client for the peer port of the node with these settings. Of `args`, only the timeout applies.
pub(crate) fn client_as_node(config: &Config, args: &ClientArgs) -> Result<Client, Failure> {
    let services = connect_as_node(config).map_err(|error| Failure::Usage(error.to_string()))?;
    let options = ClientOptions { call_timeout: args.timeout, ..ClientOptions::default() };

    Ok(Client::in_process(services, options))
}
