//! Starts a cluster of three RabbitMQ nodes without plugins, plus epmd, the daemon through which Erlang nodes find each
//! other. If RabbitMQ is installed in a separate root directory, all processes run in a chroot.

use super::{NODES, PeerCluster, READY_TIMEOUT, find_binary, make_directory, supervised_process, write_file};
use anyhow::{Context, Result};
use quorate_processes::{Ports, Process, ProcessError};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// The mount point of the cluster's directory inside the chroot.
const MOUNT_POINT: &str = "/mnt";

/// A shell script that mounts the directory `$2` at `$3` inside the root `$1`, then runs the remaining arguments in a
/// chroot. It runs in its own mount namespace, so the mounts disappear when its last process exits.
const CHROOT_SCRIPT: &str = r#"
mount --bind "$2" "$1$3"
mount -t proc proc "$1/proc"
root="$1"
shift 3
exec chroot "$root" "$@"
"#;

/// The shared secret of the Erlang nodes. A fixed value is acceptable because they listen only on loopback.
const COOKIE: &str = "quorate";

/// Erlang VM flags: do not start a background epmd, which would outlive the cluster, and listen only on loopback.
const ERLANG_FLAGS: &str = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}";

/// The name of RabbitMQ's command-line tool.
const RABBITMQCTL: &str = "rabbitmqctl";

/// The binaries, directory and ports of a RabbitMQ cluster.
#[derive(Debug)]
pub(crate) struct Installation {
    root: Option<PathBuf>,
    directory: PathBuf,
    ports: Vec<Ports>,
    /// The path of `rabbitmqctl`.
    rabbitmqctl_path: PathBuf,
}

/// Starts a cluster and waits until all nodes have joined it and accept clients.
///
/// Uses the installation below `root`, which requires root privileges, or the system's if `root` is `None`. All files
/// are written to `directory`, which should be empty. With a root, that directory is mounted into the chroot.
///
/// # Errors
/// [`super::NotInstalled`] if RabbitMQ is not found, or another error if the cluster fails to start.
pub(crate) async fn start_rabbitmq(root: Option<&Path>, directory: &Path) -> Result<PeerCluster> {
    let server = find_binary("rabbitmq-server", root)?;
    let rabbitmqctl_path = find_binary(RABBITMQCTL, root)?;
    let epmd = find_binary("epmd", root)?;
    let installation = Installation {
        root: root.map(Path::to_owned),
        directory: directory.to_owned(),
        ports: Ports::find_free(NODES)?,
        rabbitmqctl_path,
    };
    let started_at = Instant::now();
    let (mut epmd_only, mut peers) = (PeerCluster::default(), PeerCluster::default());
    epmd_only.processes.push(installation.epmd_process(&epmd)?);
    epmd_only.addresses.push(format!("127.0.0.1:{}", installation.epmd_port()));
    epmd_only.start(started_at).await?;
    for (node, &node_ports) in (1..).zip(&installation.ports) {
        peers.processes.push(installation.node_process(&server, node, node_ports)?);
        peers.addresses.push(format!("127.0.0.1:{}", node_ports.client));
    }
    peers.processes.append(&mut epmd_only.processes);
    peers.start(started_at).await?;
    installation.wait_formed().await?;
    peers.check_running()?;
    peers.rabbitmq = Some(installation);
    Ok(peers)
}

impl Installation {
    /// Waits until all nodes have joined the cluster.
    ///
    /// # Errors
    /// If `rabbitmqctl` fails or times out.
    pub(crate) async fn wait_formed(&self) -> Result<()> {
        let (nodes, timeout_seconds) = (self.ports.len().to_string(), READY_TIMEOUT.as_secs().to_string());
        self.run_rabbitmqctl(&["--timeout", &timeout_seconds, "await_online_nodes", &nodes]).await.map(drop)
    }

    /// Returns the index, starting at 0, of the node that leads a quorum queue.
    ///
    /// # Errors
    /// If `rabbitmqctl` fails or reports no leader.
    pub(crate) async fn leader(&self, queue: &str) -> Result<usize> {
        // `list_queues` is unsuitable because it hangs on a node that has just restarted. The name of a queue's Raft
        // group consists of the virtual host (`/`, encoded as `%2F`) and the queue name.
        let expression = format!("ra_leaderboard:lookup_leader('%2F_{queue}').");
        let output = self.run_rabbitmqctl(&["eval", &expression]).await?;
        let index = (1..=self.ports.len()).position(|node| output.contains(&node_name(node)));
        index.ok_or_else(|| self.not_ready_error(format!("queue {queue} has no leader: {output}")))
    }

    /// Runs `rabbitmqctl` and returns its output.
    async fn run_rabbitmqctl(&self, arguments: &[&str]) -> Result<String> {
        let log = self.log(RABBITMQCTL);
        // Discard the output of the previous call.
        let _ = std::fs::remove_file(&log);
        let mut tool = self.rabbitmqctl_process(arguments);
        tool.start()?;
        let succeeded = tool.wait(READY_TIMEOUT).await.is_some_and(|exit| exit.success());
        let output = std::fs::read_to_string(&log).unwrap_or_default();
        if succeeded { Ok(output) } else { Err(self.not_ready_error(output)) }
    }

    fn not_ready_error(&self, state: String) -> anyhow::Error {
        let (name, log) = (RABBITMQCTL.to_owned(), self.log(RABBITMQCTL));
        ProcessError::NotReady { name, waited: READY_TIMEOUT, state, log }.into()
    }

    /// Returns the path of a file in the cluster's directory as the RabbitMQ processes see it.
    fn visible_path(&self, name: &str) -> String {
        let directory = if self.root.is_some() { Path::new(MOUNT_POINT) } else { &self.directory };
        directory.join(name).display().to_string()
    }

    fn log(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.log"))
    }

    /// Builds the command line that runs a binary, inside the chroot if there is one.
    fn command_line(&self, program: &Path, arguments: &[&str]) -> Vec<String> {
        let (mut line, mut visible_program) = (Vec::new(), program.to_owned());
        if let Some(root) = &self.root {
            visible_program = Path::new("/").join(program.strip_prefix(root).unwrap_or(program));
            let (root, directory) = (root.display().to_string(), self.directory.display().to_string());
            let chroot_prefix =
                ["unshare", "--mount", "sh", "-e", "-c", CHROOT_SCRIPT, "sh", &root, &directory, MOUNT_POINT];
            line.extend(chroot_prefix.map(str::to_owned));
        }
        line.push(visible_program.display().to_string());
        line.extend(arguments.iter().map(|&argument| argument.to_owned()));
        line
    }

    /// Returns the port for epmd: the first node's HTTP port, which RabbitMQ does not use without plugins.
    fn epmd_port(&self) -> u16 {
        self.ports.first().map_or(0, |ports| ports.http)
    }

    fn environment(&self) -> Vec<(String, String)> {
        let mut environment = vec![
            ("HOME".to_owned(), self.visible_path("")),
            ("LC_ALL".to_owned(), "C.UTF-8".to_owned()),
            ("ERL_EPMD_ADDRESS".to_owned(), "127.0.0.1".to_owned()),
            ("ERL_EPMD_PORT".to_owned(), self.epmd_port().to_string()),
            // Node names contain an IP address to avoid DNS lookups, and Erlang treats such names as long names.
            ("RABBITMQ_USE_LONGNAME".to_owned(), "true".to_owned()),
        ];
        if self.root.is_some() {
            environment.push(("PATH".to_owned(), "/usr/sbin:/usr/bin:/sbin:/bin".to_owned()));
        }
        environment
    }

    fn epmd_process(&self, program: &Path) -> Result<Process> {
        make_directory(&self.directory)?;
        let cookie = self.directory.join(".erlang.cookie");
        write_file(&cookie, COOKIE)?;
        // Erlang rejects a cookie file that other users can read.
        std::fs::set_permissions(&cookie, PermissionsExt::from_mode(0o400))
            .with_context(|| format!("cannot write {}", cookie.display()))?;
        let port = self.epmd_port().to_string();
        let line = self.command_line(program, &["-port", &port, "-address", "127.0.0.1"]);
        Ok(supervised_process("epmd".to_owned(), line, self.environment(), self.log("epmd")))
    }

    /// Writes the configuration files of a node and creates its process, without starting it.
    fn node_process(&self, program: &Path, node: usize, node_ports: Ports) -> Result<Process> {
        let name = format!("rabbitmq-{node}");
        let directory = self.directory.join(&name);
        make_directory(&directory)?;
        write_file(&directory.join("rabbitmq.conf"), &self.configuration(node_ports))?;
        write_file(&directory.join("enabled_plugins"), "[].\n")?;
        // An empty file, so that the one in /etc is not read.
        write_file(&directory.join("rabbitmq-env.conf"), "")?;
        let node_file = |file: &str| format!("{}/{file}", self.visible_path(&name));
        let variables = [
            ("NODENAME", node_name(node)),
            ("DIST_PORT", node_ports.peer.to_string()),
            ("CONFIG_FILE", node_file("rabbitmq.conf")),
            ("CONF_ENV_FILE", node_file("rabbitmq-env.conf")),
            ("ENABLED_PLUGINS_FILE", node_file("enabled_plugins")),
            ("MNESIA_BASE", node_file("data")),
            ("LOG_BASE", node_file("log")),
            ("PID_FILE", node_file("pid")),
            ("SERVER_ADDITIONAL_ERL_ARGS", ERLANG_FLAGS.to_owned()),
        ];
        let mut environment = self.environment();
        environment.extend(variables.map(|(name, value)| (format!("RABBITMQ_{name}"), value)));
        // Makes the start script exec the broker instead of running it as a child.
        environment.push(("RUNNING_UNDER_SYSTEMD".to_owned(), "true".to_owned()));
        let line = self.command_line(program, &[]);
        Ok(supervised_process(name.clone(), line, environment, self.log(&name)))
    }

    fn configuration(&self, node_ports: Ports) -> String {
        let mut text = format!(
            "listeners.tcp.1 = 127.0.0.1:{}\n\
             log.console = false\n\
             log.file = rabbitmq.log\n\
             # The default limit can block publishers on a disk that still has enough space.\n\
             disk_free_limit.absolute = 50MB\n\
             cluster_formation.peer_discovery_backend = classic_config\n",
            node_ports.client
        );
        for node in 1..=self.ports.len() {
            let name = node_name(node);
            text.push_str(&format!("cluster_formation.classic_config.nodes.{node} = {name}\n"));
        }
        text
    }

    /// Creates a `rabbitmqctl` process that queries the first node.
    fn rabbitmqctl_process(&self, arguments: &[&str]) -> Process {
        let node = node_name(1);
        let arguments = [&["--node", &node], arguments].concat();
        let port = self.ports.last().map_or(0, |ports| ports.http).to_string();
        let mut environment = self.environment();
        environment.push(("RABBITMQ_CTL_ERL_ARGS".to_owned(), ERLANG_FLAGS.to_owned()));
        for bound in ["RABBITMQ_CTL_DIST_PORT_MIN", "RABBITMQ_CTL_DIST_PORT_MAX"] {
            environment.push((bound.to_owned(), port.clone()));
        }
        let line = self.command_line(&self.rabbitmqctl_path, &arguments);
        supervised_process(RABBITMQCTL.to_owned(), line, environment, self.log(RABBITMQCTL))
    }
}

fn node_name(node: usize) -> String {
    format!("rabbitmq{node}@127.0.0.1")
}
