//! `cluster init`, `init-node` and `renew-certificates`: write the files with which nodes are installed on machines.

mod directory;
mod host;
mod node;

use crate::commands::cluster::authority::NODE_VALIDITY_DAYS;
use crate::connect::profiles::FILE_VARIABLE;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use clap::Args;
use directory::{ClusterDirectory, PROFILE, PROFILES_FILE};
use host::Host;
use node::{Node, Role};
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// Host name or IP address of each node, starting with node 1.
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<Host>,
    /// Another name for the certificates, such as a load balancer's; repeatable.
    #[arg(long = "alias", value_name = "HOST")]
    aliases: Vec<Host>,
    #[command(flatten)]
    directory: DirectoryArgs,
}

#[derive(Args, Debug)]
pub(crate) struct InitNodeArgs {
    /// An id that the cluster has not used before.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Host name or IP address of the node.
    host: Host,
    /// Create a standby, which copies all data but never votes.
    #[arg(long)]
    standby: bool,
    /// Another name for the certificate, such as a load balancer's; repeatable.
    #[arg(long = "alias", value_name = "HOST")]
    aliases: Vec<Host>,
    #[command(flatten)]
    directory: DirectoryArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DirectoryArgs {
    /// Directory of the certificate authority and the nodes' files.
    #[arg(long, value_name = "PATH", default_value = "quorate-cluster")]
    dir: PathBuf,
}

pub(super) fn init(args: &InitArgs, output: Output) -> Result<(), Failure> {
    let dir = &args.directory.dir;
    let mut nodes: Vec<Node> = Vec::new();
    for (id, host) in (1..).zip(&args.hosts) {
        if nodes.iter().any(|node| node.host == *host) {
            return Err(Failure::Usage(format!("{host} is listed twice; give each node its own machine")));
        }
        nodes.push(Node { id, host: host.clone(), aliases: args.aliases.clone() });
    }

    ClusterDirectory::create(dir, &nodes)?;

    let profiles = std::path::absolute(dir.join(PROFILES_FILE)).map_err(Failure::cannot_use(dir))?;
    let text = format!(
        "created a certificate authority, the password of admin, a profile and the files of {count} in {dir}\n\n\
         Install the nodes:\n{commands}\n\n\
         Then select the profile, and check the cluster:\n  \
         export {FILE_VARIABLE}={profiles:?} QUORATE_PROFILE={PROFILE}\n  \
         quorate cluster status",
        count = counted(nodes.len() as u64, "node"),
        commands = install_commands(dir, &nodes, Install::Everything),
        dir = dir.display(),
        profiles = profiles.display().to_string(),
    );
    output.result(text, &nodes)
}

pub(super) fn init_node(args: &InitNodeArgs, output: Output) -> Result<(), Failure> {
    let dir = &args.directory.dir;
    let node = Node { id: args.node, host: args.host.clone(), aliases: args.aliases.clone() };
    let role = if args.standby { Role::Standby } else { Role::Member };

    ClusterDirectory::open(dir)?.add(&node, role)?;

    let nodes = [node];
    let commands = install_commands(dir, &nodes, Install::Everything);
    let text = format!("created the files of node {}\n\nInstall the node:\n{commands}", args.node);
    output.result(text, &nodes)
}

pub(super) fn renew_certificates(args: &DirectoryArgs, output: Output) -> Result<(), Failure> {
    let nodes = ClusterDirectory::open(&args.dir)?.renew()?;

    let text = format!(
        "created {}, valid for {NODE_VALIDITY_DAYS} days\n\nInstall the files; no restart is needed:\n{}",
        counted(nodes.len() as u64, "certificate"),
        install_commands(&args.dir, &nodes, Install::Certificates),
    );
    output.result(text, &nodes)
}

/// The files that an operator has to install on a machine.
#[derive(Clone, Copy)]
enum Install {
    Everything,
    Certificates,
}

fn install_commands(dir: &Path, nodes: &[Node], install: Install) -> String {
    let (binary, argument) = match install {
        Install::Everything => ("\"$(command -v quorate)\" ", "./quorate"),
        Install::Certificates => ("", "--certificates"),
    };

    let mut lines = Vec::new();
    for node in nodes {
        let name = node.directory_name();
        lines.push(format!("  scp -r {binary}{} {}:", dir.join(&name).display(), node.host.bracketed()));
        lines.push(format!("  ssh -t {} sudo {name}/install {argument}", node.host));
    }
    lines.join("\n")
}
