//! A virtual network: one Linux network namespace per node, connected by a bridge in the clients' namespace.
//!
//! The addresses are private to these namespaces, which have no route to the outside. This requires root, `ip` and
//! `iptables`. Without them, a test that needs the network prints `SKIPPED` and passes.

use super::node::Location;
use anyhow::{Context, Result, ensure};
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// The prefix of namespace names. It is followed by the ID of the process that created the namespace.
const PREFIX: &str = "quorate-e2e-";
/// The address of the clients.
const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 217, 0, 1);

/// Number of networks that this process has created.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// The direction in which a partition drops traffic, as seen from the affected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// The node can send to other nodes but receives nothing from them.
    Inbound,
    /// The node receives from other nodes but cannot send to them.
    Outbound,
    /// The node can neither send nor receive.
    Full,
}

/// A set of connected network namespaces, which are deleted on drop.
pub struct Network {
    name: String,
    locations: Vec<Location>,
}

impl Network {
    /// Creates a network without nodes. Prints the reason and returns `None` if network namespaces are unavailable.
    pub fn new() -> Result<Option<Self>> {
        delete_stale_namespaces();
        let name = format!("{PREFIX}{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let network = Self { name, locations: Vec::new() };
        if let Err(error) = network.create_bridge() {
            // The test runner would capture `eprintln!` and show it only if the test fails.
            writeln!(std::io::stderr(), "SKIPPED: network namespaces are unavailable: {error:#}")?;
            return Ok(None);
        }
        Ok(Some(network))
    }

    fn create_bridge(&self) -> Result<()> {
        let clients_namespace = &self.clients_namespace();
        ip(&["netns", "add", clients_namespace])?;
        ip(&["-n", clients_namespace, "link", "add", "bridge", "type", "bridge"])?;
        ip(&["-n", clients_namespace, "address", "add", &format!("{CLIENT_ADDRESS}/24"), "dev", "bridge"])?;
        for device in ["bridge", "lo"] {
            ip(&["-n", clients_namespace, "link", "set", device, "up"])?;
        }
        // Partitions need iptables, so check that it works.
        run_in_namespace(clients_namespace, &["iptables", "--list"])
    }

    fn clients_namespace(&self) -> String {
        format!("{}-clients", self.name)
    }

    /// Creates a namespace for one more node and connects it to the bridge.
    pub fn add(&mut self) -> Result<Location> {
        let number = u8::try_from(self.locations.len())?;
        let (clients_namespace, namespace) = (&self.clients_namespace(), format!("{}-{number}", self.name));
        let address = Ipv4Addr::new(10, 217, 0, 10 + number);
        let veth = &format!("to-{number}");
        ip(&["netns", "add", &namespace])?;
        self.locations.push(Location { address, namespace: Some(namespace.clone()) });
        ip(&[
            "-n",
            clients_namespace,
            "link",
            "add",
            veth,
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            &namespace,
        ])?;
        ip(&["-n", clients_namespace, "link", "set", veth, "master", "bridge", "up"])?;
        ip(&["-n", &namespace, "address", "add", &format!("{address}/24"), "dev", "eth0"])?;
        for device in ["eth0", "lo"] {
            ip(&["-n", &namespace, "link", "set", device, "up"])?;
        }
        Ok(Location { address, namespace: Some(namespace) })
    }

    /// Partitions a node from all other nodes. Clients can still reach it.
    pub fn partition(&self, node: &Location, direction: Partition) -> Result<()> {
        let namespace = node.namespace.as_deref().context("the node has no network namespace")?;
        for other in self.locations.iter().filter(|other| other.address != node.address) {
            let other = &other.address.to_string();
            if direction != Partition::Outbound {
                run_in_namespace(
                    namespace,
                    &["iptables", "--append", "INPUT", "--source", other, "--jump", "DROP"],
                )?;
            }
            if direction != Partition::Inbound {
                run_in_namespace(
                    namespace,
                    &["iptables", "--append", "OUTPUT", "--destination", other, "--jump", "DROP"],
                )?;
            }
        }
        Ok(())
    }

    /// Ends the partition of a node.
    pub fn heal(&self, node: &Location) -> Result<()> {
        run_in_namespace(
            node.namespace.as_deref().context("the node has no network namespace")?,
            &["iptables", "--flush"],
        )
    }

    /// Moves the current thread into the clients' namespace. Threads and processes that it starts later inherit the
    /// namespace.
    #[expect(unsafe_code, reason = "the standard library has no wrapper for `setns`")]
    pub fn enter(&self) -> Result<()> {
        use std::os::fd::AsRawFd as _;
        let namespace = std::fs::File::open(Path::new("/run/netns").join(self.clients_namespace()))?;
        // SAFETY: the descriptor is open, and the call does not access this process's memory.
        let entered = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
        ensure!(entered == 0, "entering the namespace: {}", std::io::Error::last_os_error());
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let namespaces = self.locations.iter().filter_map(|location| location.namespace.clone());
        for namespace in namespaces.chain([self.clients_namespace()]) {
            // The namespace may not exist if setup failed.
            let _ = ip(&["netns", "delete", &namespace]);
        }
    }
}

/// Deletes namespaces left behind by test processes that were killed.
fn delete_stale_namespaces() {
    let Ok(entries) = std::fs::read_dir("/run/netns") else { return };
    for name in entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()) {
        let process = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            let _ = ip(&["netns", "delete", &name]);
        }
    }
}

fn run_in_namespace(namespace: &str, command: &[&str]) -> Result<()> {
    ip(&[&["netns", "exec", namespace], command].concat())
}

fn ip(arguments: &[&str]) -> Result<()> {
    let output = Command::new("ip").args(arguments).stdin(Stdio::null()).output().context("running ip")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {}: {}", arguments.join(" "), stderr.trim());
    Ok(())
}
