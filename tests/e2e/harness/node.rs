//! Starts, stops and inspects one `quorate serve` process.

use super::binary::{quorate, run};
use super::http;
use super::ports::Ports;
use super::wait::wait_until;
use anyhow::{Context, Result, anyhow, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::fs::OpenOptions;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;

/// The network location of a node.
#[derive(Clone, Debug)]
pub struct Location {
    pub address: Ipv4Addr,
    /// The network namespace, or `None` for the test's own.
    pub namespace: Option<String>,
}

impl Default for Location {
    fn default() -> Self {
        Self { address: Ipv4Addr::LOCALHOST, namespace: None }
    }
}

impl Location {
    /// Returns a command that runs the binary at this location.
    fn command(&self, binary: &Path) -> Command {
        let Some(namespace) = &self.namespace else { return Command::new(binary) };
        let mut command = Command::new("ip");
        // `ip netns exec` replaces itself with the binary, so the process ID stays the same.
        command.args(["netns", "exec", namespace]).arg(binary);
        command
    }
}

/// A node: its directory, its ports and, while it runs, its process.
pub struct Node {
    pub id: u64,
    pub ports: Ports,
    pub location: Location,
    pub directory: PathBuf,
    pub log: PathBuf,
    /// The value of `--peers`.
    pub peers: String,
    /// Extra arguments, which take effect at the next start.
    pub arguments: Vec<String>,
    /// The binary for the next start, or `None` for the binary under test.
    pub binary: Option<PathBuf>,
    /// The process's limit on open files, or `None` to inherit the test's.
    pub files_max: Option<u32>,
    child: Option<Child>,
    /// The node stops when this pipe closes. Stored outside `child`, because `Child::wait` would close it.
    stdin: Option<ChildStdin>,
}

impl Node {
    pub fn new(id: u64, ports: Ports, directory: PathBuf, peers: String) -> Self {
        let log = directory.with_extension("log");
        let arguments = Vec::new();
        let location = Location::default();
        let (files_max, child, stdin) = (None, None, None);
        Self { id, ports, location, directory, log, peers, arguments, binary: None, files_max, child, stdin }
    }

    fn command(&self) -> Command {
        let binary = self.binary.as_deref().unwrap_or_else(|| quorate());
        let Some(files) = self.files_max else { return self.location.command(binary) };
        let mut command = Command::new("sh");
        // The shell replaces itself with the binary, so the process ID stays the same.
        command.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\"")]).arg(binary);
        command
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.location.address, self.ports.client)
    }

    /// The address of the AMQP port, as `host:port`.
    pub fn amqp_address(&self) -> String {
        format!("{}:{}", self.location.address, self.ports.amqp)
    }

    /// The address of the MQTT port, as `host:port`.
    pub fn mqtt_address(&self) -> String {
        format!("{}:{}", self.location.address, self.ports.mqtt)
    }

    /// This node's entry in `--peers`.
    pub fn as_peer(&self) -> String {
        format!("{}={}:{}", self.id, self.location.address, self.ports.peer)
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Starts the process without waiting for it to be ready: see [`Node::wait_ready`].
    pub fn start(&mut self) -> Result<()> {
        ensure!(self.child.is_none(), "node {} is already running", self.id);
        std::fs::create_dir_all(&self.directory)?;
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let inherited_env =
            std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("QUORATE_"));
        let address = self.location.address;
        let mut child = self
            .command()
            .arg("serve")
            .arg(format!("--node={}", self.id))
            .arg(format!("--data-dir={}", self.directory.display()))
            .arg(format!("--listen-client={address}:{}", self.ports.client))
            .arg(format!("--listen-peer={address}:{}", self.ports.peer))
            .arg(format!("--listen-http={address}:{}", self.ports.http))
            .arg(format!("--listen-dashboard={address}:{}", self.ports.dashboard))
            .arg(format!("--listen-amqp={address}:{}", self.ports.amqp))
            .arg(format!("--listen-mqtt={address}:{}", self.ports.mqtt))
            .arg(format!("--peers={}", self.peers))
            // The node stops when our end of its stdin closes, so a killed test leaves no process behind.
            .arg("--exit-with-parent")
            .args(&self.arguments)
            .env_clear()
            .envs(inherited_env)
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .context("starting quorate")?;
        self.stdin = child.stdin.take();
        self.child = Some(child);
        Ok(())
    }

    /// Checks whether the started process is still alive. If it has exited, marks the node as stopped.
    pub fn check_alive(&mut self) -> Result<bool> {
        let child = self.child.as_mut().context("the node was not started")?;
        let exited = child.try_wait()?.is_some();
        if exited {
            self.child = None;
        }
        Ok(!exited)
    }

    /// The resident set size of the process.
    pub fn resident_bytes(&self) -> Result<u64> {
        let statm = std::fs::read_to_string(self.proc_path("statm")?)?;
        let pages: u64 = statm.split(' ').nth(1).context("resident pages")?.parse()?;
        Ok(pages * 4096)
    }

    /// The command line of the process, which every user of the host can read.
    pub fn command_line(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(self.proc_path("cmdline")?)?).into_owned())
    }

    fn proc_path(&self, file: &str) -> Result<PathBuf> {
        let pid = self.child.as_ref().and_then(Child::id).context("the node is not running")?;
        Ok(PathBuf::from(format!("/proc/{pid}/{file}")))
    }

    /// Waits until `/readyz` succeeds. Fails immediately if the process exits.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let (id, address, port) = (self.id, self.location.address, self.ports.http);
        wait_until(&format!("node {id} to be ready"), async || {
            if let Some(status) = self.child.as_mut().and_then(|c| c.try_wait().ok().flatten()) {
                return Ok(Err(anyhow!("node {id} exited unexpectedly: {status}")));
            }
            let (status, body) = http::get_at(address, port, "/readyz").await?;
            ensure!(status == 200, "node {id} is not ready: {}", body.trim());
            Ok(Ok(()))
        })
        .await?
    }

    /// Waits until the node is halted for this reason. It must pass its startup probe, and fail its readiness probe.
    pub async fn wait_halted(&self, reason: &str) -> Result<()> {
        let probe = async |path| http::get_at(self.location.address, self.ports.http, path).await;

        wait_until(&format!("node {} to halt", self.id), async || {
            let (status, body) = probe("/readyz").await?;
            ensure!(status == 503 && body.contains("halted") && body.contains(reason), "{status}: {body}");
            ensure!(probe("/startupz").await?.0 == 200, "the startup probe fails");
            Ok(())
        })
        .await
    }

    /// Runs a `quorate` command with the address of this node, checks that it succeeds, and returns its output.
    pub async fn run_command(&self, arguments: &[&str]) -> Result<String> {
        let output = run(&[arguments, &["--nodes", &self.address()]].concat()).await?;

        ensure!(output.code == Some(0), "`quorate {}`: {output:?}", arguments.join(" "));
        Ok(output.stdout)
    }

    /// Runs `quorate cluster recover` without `--yes`, and returns the plan.
    pub async fn plan_recovery(&self, options: &[&str]) -> Result<String> {
        let plan = run(&[&["cluster", "recover", "--nodes", &self.address()], options].concat()).await?;

        ensure!(plan.code == Some(2) && plan.stderr.contains("nothing was changed"), "{plan:?}");
        Ok(plan.stdout)
    }

    /// Runs `quorate cluster recover` without and then with `--yes`. Returns the plan that the first run shows.
    pub async fn recover(&self, options: &[&str]) -> Result<String> {
        let plan = self.plan_recovery(options).await?;

        self.run_command(&[&["cluster", "recover", "--yes"], options].concat()).await?;
        Ok(plan)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) -> Result<()> {
        let mut child = self.child.take().context("the node is not running")?;
        child.kill().await?;
        Ok(())
    }

    /// Sends SIGTERM and waits up to `limit` for the process to exit.
    pub async fn terminate(&mut self, limit: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait(limit).await
    }

    /// Waits up to `limit` for the process to exit.
    pub async fn wait(&mut self, limit: Duration) -> Result<ExitStatus> {
        let child = self.child.as_mut().context("the node is not running")?;
        let exited = timeout(limit, child.wait()).await;
        let status = exited.with_context(|| format!("node {} has not exited after {limit:?}", self.id))??;
        self.child = None;
        Ok(status)
    }

    /// Sends SIGSTOP and waits until all threads have stopped. On a busy host they can run long enough after the signal
    /// to serve another request.
    pub async fn pause(&self) -> Result<()> {
        let pid = self.pid()?;
        self.signal(Signal::STOP)?;

        wait_until(&format!("node {} to stop running", self.id), async || {
            let status = waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::NOHANG)?;
            ensure!(status.is_some(), "a thread still runs");
            Ok(())
        })
        .await
    }

    /// Lets a paused process continue.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid()?, signal)?)
    }

    fn pid(&self) -> Result<Pid> {
        let pid = self.child.as_ref().and_then(Child::id).context("the node is not running")?;
        Pid::from_raw(i32::try_from(pid)?).context("the process ID is 0")
    }

    /// Simulates a lost disk by deleting the data directory. The node must be stopped.
    pub fn wipe(&self) -> Result<()> {
        ensure!(self.child.is_none(), "node {} is still running", self.id);
        Ok(std::fs::remove_dir_all(&self.directory)?)
    }

    /// The node's log output from all of its runs.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the node has logged `text`.
    pub async fn wait_for_log(&self, text: &str) -> Result<()> {
        wait_until("a line in the log", async || {
            ensure!(self.log().contains(text), "the log of node {} does not contain: {text}", self.id);
            Ok(())
        })
        .await
    }
}
