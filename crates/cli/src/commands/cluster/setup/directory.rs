//! The directory that holds a cluster's certificate authority, and one subdirectory for each node.

use super::host::Host;
use super::node::{CLIENT_PORT, DIRECTORY_PREFIX, Node, Role};
use crate::commands::cluster::authority::{Authority, CertifiedKey};
use crate::output::failure::Failure;
use crate::process::secrets::{self, PRIVATE, write_new};
use quorate_node::text_file;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const INSTALL_SCRIPT: &str = include_str!("../../../../../../deploy/systemd/install");
const UNIT: &str = include_str!("../../../../../../deploy/systemd/quorate.service");
const KERNEL_SETTINGS: &str = include_str!("../../../../../../deploy/systemd/90-quorate.conf");

/// The file with the command line's profile for the cluster, and the name of that profile.
pub(super) const PROFILES_FILE: &str = "profiles.toml";
pub(super) const PROFILE: &str = "admin";

/// The file with a node's host and aliases, one per line.
const NAMES_FILE: &str = "names";

/// The permissions of a file without secrets.
const PUBLIC: u32 = 0o644;
/// The permissions of a directory or script that only its owner can use.
const PRIVATE_EXECUTABLE: u32 = 0o700;

/// An existing directory, with at least one node.
pub(super) struct ClusterDirectory {
    path: PathBuf,
    authority: Authority,
    nodes: Vec<Node>,
}

impl ClusterDirectory {
    /// Creates the directory, which must not exist, with a new authority and password.
    pub(super) fn create(path: &Path, nodes: &[Node]) -> Result<(), Failure> {
        if path.exists() {
            return Err(Failure::Usage(format!(
                "{} already exists; add a node with `quorate cluster init-node`, or choose another --dir",
                path.display()
            )));
        }
        create_atomically(path, |dir| write_cluster(dir, nodes)).map_err(Failure::cannot_use(path))
    }

    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let nodes = if path.exists() { read_nodes(path)? } else { Vec::new() };
        if nodes.is_empty() {
            return Err(Failure::Usage(format!(
                "found no nodes in {}; set --dir to the directory that `quorate cluster init` wrote",
                path.display()
            )));
        }

        let pem = CertifiedKey { certificate: read(&path.join("ca.crt"))?, key: read(&path.join("ca.key"))? };
        let authority = Authority::from_pem(pem).map_err(|error| {
            Failure::Usage(format!("ca.crt or ca.key in {} is unusable: {error}", path.display()))
        })?;
        Ok(Self { path: path.to_owned(), authority, nodes })
    }

    /// Writes the files of a node that joins the cluster. Its peers include the standbys, because after a promotion only a
    /// former standby is left.
    pub(super) fn add(&self, node: &Node, role: Role) -> Result<(), Failure> {
        if self.nodes.iter().any(|other| other.id == node.id) {
            return Err(Failure::Usage(format!("node {} already exists; choose a new id", node.id)));
        }
        if let Some(other) = self.nodes.iter().find(|other| other.host == node.host) {
            return Err(Failure::Usage(format!(
                "{} is the host of node {}; if that node is lost or removed, delete {} first",
                node.host,
                other.id,
                self.path.join(other.directory_name()).display()
            )));
        }

        let path = self.path.join(node.directory_name());
        create_atomically(&path, |dir| write_node(dir, node, role, &self.nodes, &self.authority))
            .map_err(Failure::cannot_use(&path))
    }

    /// Replaces the certificate and key of every node, and returns the nodes.
    pub(super) fn renew(self) -> Result<Vec<Node>, Failure> {
        for node in &self.nodes {
            let path = self.path.join(node.directory_name());
            replace_certificates(&path, node, &self.authority).map_err(Failure::cannot_use(&path))?;
        }
        Ok(self.nodes)
    }
}

/// Fills a temporary directory and renames it to `path`, so that a failure leaves no incomplete directory.
fn create_atomically(path: &Path, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let mut staging = staging_directory(path)?;
    fill(staging.path())?;

    fs::rename(staging.path(), path)?;
    staging.disable_cleanup(true);
    Ok(())
}

/// Creates a temporary directory next to `path`.
fn staging_directory(path: &Path) -> io::Result<TempDir> {
    let parent = path.parent().unwrap_or(path);
    tempfile::Builder::new().permissions(Permissions::from_mode(PRIVATE_EXECUTABLE)).tempdir_in(parent)
}

fn write_cluster(dir: &Path, nodes: &[Node]) -> io::Result<()> {
    let authority = Authority::generate().map_err(io::Error::other)?;
    let password = secrets::random_password()?;

    write_new(&dir.join("ca.crt"), &authority.pem.certificate, PUBLIC)?;
    write_new(&dir.join("ca.key"), &authority.pem.key, PRIVATE)?;
    write_new(&dir.join("admin-password"), &password, PRIVATE)?;
    write_new(&dir.join(PROFILES_FILE), &profile_of(nodes), PUBLIC)?;

    for node in nodes {
        create_atomically(&dir.join(node.directory_name()), |dir| {
            write_node(dir, node, Role::Founder, nodes, &authority)?;
            write_new(&dir.join("admin-password"), &password, PRIVATE)
        })?;
    }
    Ok(())
}

/// Its paths are relative to the file, so the directory can move.
fn profile_of(nodes: &[Node]) -> String {
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.host.with_port(CLIENT_PORT)));

    format!(
        "[{PROFILE}]\nnodes = {addresses:?}\nca = \"ca.crt\"\nuser = \"admin\"\npassword_file = \"admin-password\"\n"
    )
}

fn write_node(dir: &Path, node: &Node, role: Role, peers: &[Node], authority: &Authority) -> io::Result<()> {
    write_new(&dir.join("install"), INSTALL_SCRIPT, PRIVATE_EXECUTABLE)?;
    write_new(&dir.join("quorate.service"), UNIT, PUBLIC)?;
    write_new(&dir.join("90-quorate.conf"), KERNEL_SETTINGS, PUBLIC)?;

    write_new(&dir.join("quorate.toml"), &node.configuration(role, peers), PUBLIC)?;
    write_new(&dir.join(NAMES_FILE), &(node.names().join("\n") + "\n"), PUBLIC)?;
    write_certificates(dir, node, authority)
}

fn write_certificates(dir: &Path, node: &Node, authority: &Authority) -> io::Result<()> {
    let mut names = node.names();
    // For commands on the node's own machine, and for a tunnel to its dashboard.
    names.extend(["localhost", "127.0.0.1"].map(str::to_owned));
    let issued = authority.issue(names).map_err(io::Error::other)?;

    write_new(&dir.join("ca.crt"), &authority.pem.certificate, PUBLIC)?;
    write_new(&dir.join("node.crt"), &issued.certificate, PUBLIC)?;
    write_new(&dir.join("node.key"), &issued.key, PRIVATE)
}

fn replace_certificates(dir: &Path, node: &Node, authority: &Authority) -> io::Result<()> {
    let staging = staging_directory(dir)?;
    write_certificates(staging.path(), node, authority)?;

    for entry in fs::read_dir(staging.path())? {
        let entry = entry?;
        fs::rename(entry.path(), dir.join(entry.file_name()))?;
    }
    Ok(())
}

/// Returns the nodes that have a subdirectory in `dir`, in the order of their ids.
fn read_nodes(dir: &Path) -> Result<Vec<Node>, Failure> {
    let mut nodes = Vec::new();
    for entry in fs::read_dir(dir).map_err(Failure::cannot_read(dir))? {
        let name = entry.map_err(Failure::cannot_read(dir))?.file_name();
        let id = name.to_str().and_then(|name| name.strip_prefix(DIRECTORY_PREFIX)?.parse().ok());
        if let Some(id) = id {
            nodes.push(read_node(id, &dir.join(name).join(NAMES_FILE))?);
        }
    }

    nodes.sort_by_key(|node| node.id);
    Ok(nodes)
}

fn read_node(id: u64, names_file: &Path) -> Result<Node, Failure> {
    let file = names_file.display();
    let names: Result<Vec<Host>, _> = read(names_file)?.split_whitespace().map(str::parse).collect();
    let names = names.map_err(|why| Failure::Usage(format!("{file} has an invalid line: {why}")))?;

    let Some((host, aliases)) = names.split_first() else {
        return Err(Failure::Usage(format!("{file} is empty; write the node's host into it")));
    };
    Ok(Node { id, host: host.clone(), aliases: aliases.to_vec() })
}

fn read(path: &Path) -> Result<String, Failure> {
    text_file::read(path).map_err(Failure::cannot_read(path))
}
