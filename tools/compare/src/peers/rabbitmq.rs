//! Starts a cluster of three RabbitMQ nodes, plus epmd, the daemon through which Erlang nodes find each
//! other. If RabbitMQ is installed in a separate root directory, all processes run in a chroot.

use super::{READY_TIMEOUT, find_binary, make_directory, supervised_process, write_file};
use crate::brokers::Cluster;
use crate::mqtt::RECEIVE_MAX;
use anyhow::{Context, Result};
use quorate_processes::{Ports, Process, ProcessError};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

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

/// Only `compare mqtt` loads this plugin.
const MQTT_PLUGIN: &str = "rabbitmq_mqtt";

/// The binaries, directory and ports of a RabbitMQ cluster.
#[derive(Debug)]
pub(crate) struct Installation {
    root: Option<PathBuf>,
    directory: PathBuf,
    ports: Vec<Ports>,
    /// The path of `rabbitmqctl`.
    rabbitmqctl_path: PathBuf,
    /// The enabled plugins, separated by commas.
    plugins: &'static str,
}

/// Starts the nodes of a cluster and waits until all nodes have joined it and accept clients.
///
/// Uses the installation below `root`, which requires root privileges, or the system's if `root` is `None`. With a
/// root, the cluster's directory is mounted into the chroot.
///
/// # Errors
/// [`super::NotInstalled`] if RabbitMQ is not found, or another error if the cluster fails to start.
pub(crate) async fn start_rabbitmq(cluster: &mut Cluster, root: Option<&Path>, has_mqtt: bool) -> Result<()> {
    let server = find_binary("rabbitmq-server", root)?;
    let rabbitmqctl_path = find_binary(RABBITMQCTL, root)?;
    let epmd = find_binary("epmd", root)?;
    let (root, directory) = (root.map(Path::to_owned), cluster.dir.path().to_owned());
    let plugins = if cluster.has_links {
        "rabbitmq_shovel"
    } else if has_mqtt {
        MQTT_PLUGIN
    } else {
        ""
    };
    let installation =
        Installation { root, directory, ports: cluster.allocate_ports()?, rabbitmqctl_path, plugins };
    cluster.processes.push(installation.epmd_process(&epmd)?);
    cluster.start_listening(&[format!("127.0.0.1:{}", installation.epmd_port())], READY_TIMEOUT).await?;
    for (index, &node_ports) in installation.ports.iter().enumerate() {
        // Inserted before epmd, because a node's index is also the index of its process.
        cluster.processes.insert(index, installation.node_process(&server, index + 1, node_ports)?);
    }
    cluster.start_listening(&cluster.addresses.clone(), READY_TIMEOUT).await?;
    if has_mqtt {
        cluster.start_listening(&cluster.mqtt_addresses.clone(), READY_TIMEOUT).await?;
    }
    cluster.rabbitmq.insert(installation).wait_formed().await?;
    Ok(cluster.processes.iter_mut().try_for_each(Process::check_not_exited)?)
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

    /// Runs `rabbitmqctl` against the first node and returns its output.
    pub(crate) async fn run_rabbitmqctl(&self, arguments: &[&str]) -> Result<String> {
        let log = self.log(RABBITMQCTL);
        // Discard the output of the previous call.
        let _ = std::fs::remove_file(&log);
        // rabbitmqctl is an Erlang node too and needs a port. It takes the last node's unused HTTP port.
        let (node, port) = (node_name(1), self.ports.last().map_or(0, |ports| ports.http).to_string());
        let line = self.command_line(&self.rabbitmqctl_path, &[&["--node", &node], arguments].concat());
        let variables = [
            ("RABBITMQ_CTL_ERL_ARGS", ERLANG_FLAGS),
            ("RABBITMQ_CTL_DIST_PORT_MIN", &port),
            ("RABBITMQ_CTL_DIST_PORT_MAX", &port),
        ];
        let mut tool = self.process(RABBITMQCTL, line, &variables);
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

    /// Creates a process, without starting it. `variables` are added to the environment that all processes share.
    fn process(&self, name: &str, command_line: Vec<String>, variables: &[(&str, &str)]) -> Process {
        let (home, epmd_port) = (self.visible_path(""), self.epmd_port().to_string());
        let common = [
            ("HOME", home.as_str()),
            ("LC_ALL", "C.UTF-8"),
            ("ERL_EPMD_ADDRESS", "127.0.0.1"),
            ("ERL_EPMD_PORT", &epmd_port),
            // Node names contain an IP address to avoid DNS lookups, and Erlang treats such names as long names.
            ("RABBITMQ_USE_LONGNAME", "true"),
        ];
        let chroot_path = self.root.is_some().then_some(("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"));
        let all = common.iter().chain(&chroot_path).chain(variables);
        let environment = all.map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        supervised_process(name.to_owned(), command_line, environment, self.log(name))
    }

    fn epmd_process(&self, program: &Path) -> Result<Process> {
        let cookie = self.directory.join(".erlang.cookie");
        write_file(&cookie, COOKIE)?;
        // Erlang rejects a cookie file that other users can read.
        std::fs::set_permissions(&cookie, PermissionsExt::from_mode(0o400))
            .with_context(|| format!("cannot write {}", cookie.display()))?;
        let port = self.epmd_port().to_string();
        let line = self.command_line(program, &["-port", &port, "-address", "127.0.0.1"]);
        Ok(self.process("epmd", line, &[]))
    }

    /// Writes the configuration files of a node and creates its process, without starting it.
    fn node_process(&self, program: &Path, node: usize, node_ports: Ports) -> Result<Process> {
        let name = format!("rabbitmq-{node}");
        let directory = self.directory.join(&name);
        make_directory(&directory)?;
        write_file(&directory.join("rabbitmq.conf"), &self.configuration(node_ports))?;
        write_file(&directory.join("enabled_plugins"), &format!("[{}].\n", self.plugins))?;
        // An empty file, so that the one in /etc is not read.
        write_file(&directory.join("rabbitmq-env.conf"), "")?;
        let node_file = |file: &str| format!("{}/{file}", self.visible_path(&name));
        let variables = [
            ("RABBITMQ_NODENAME", &*node_name(node)),
            ("RABBITMQ_DIST_PORT", &node_ports.peer.to_string()),
            ("RABBITMQ_CONFIG_FILE", &node_file("rabbitmq.conf")),
            ("RABBITMQ_CONF_ENV_FILE", &node_file("rabbitmq-env.conf")),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", &node_file("enabled_plugins")),
            ("RABBITMQ_MNESIA_BASE", &node_file("data")),
            ("RABBITMQ_LOG_BASE", &node_file("log")),
            ("RABBITMQ_PID_FILE", &node_file("pid")),
            ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", ERLANG_FLAGS),
            // Makes the start script exec the broker instead of running it as a child.
            ("RUNNING_UNDER_SYSTEMD", "true"),
        ];
        Ok(self.process(&name, self.command_line(program, &[]), &variables))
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
        if self.plugins == MQTT_PLUGIN {
            text.push_str(&format!(
                "mqtt.listeners.tcp.1 = 127.0.0.1:{}\nmqtt.durable_queue_type = quorum\nmqtt.prefetch = {RECEIVE_MAX}\n",
                node_ports.mqtt
            ));
        }
        text
    }
}

fn node_name(node: usize) -> String {
    format!("rabbitmq{node}@127.0.0.1")
}
