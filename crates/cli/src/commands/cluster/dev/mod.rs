//! `quorate dev`: runs a local cluster as child processes, and restarts nodes that exit.

mod auth;
mod ports;

use crate::output::failure::{Failure, describe_process_error};
use crate::output::{Output, counted};
use crate::process::signals::Signals;
use crate::process::temp_cluster::{READY_TIMEOUT, STOP_TIMEOUT, current_binary};
use auth::AuthFiles;
use clap::Args;
use ports::DEFAULT_BASE_PORT;
use quorate_processes::{ClusterSpec, LocalCluster, ProcessError};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How often to check whether a node has exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A node that exits sooner than this after a restart is not restarted again, because it would fail the same way.
const UPTIME_TO_RESTART_MIN: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Each node is a process with its own data directory. Ctrl-C stops the nodes, and the next `quorate dev` in the
same directory continues with their data. A node that you kill is restarted.

Examples:
  quorate dev
  quorate dev --dir /tmp/try --base-port 9411
  quorate dev --nodes 1
  quorate dev --auth";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DevArgs {
    /// Number of nodes.
    #[arg(long, value_name = "1|3", default_value = "3", value_parser = ["1", "3"])]
    nodes: String,
    /// Directory for the data and logs of the nodes.
    #[arg(long, value_name = "PATH", default_value = "quorate-dev")]
    dir: PathBuf,
    /// Client port of the first node.
    ///
    /// The other nodes use the following ports. Peer ports are 10 higher, HTTP ports 20 higher, dashboard
    /// ports 30 higher, AMQP ports 40 higher, and MQTT ports 50 higher. With the default, the AMQP ports start at 5672, the MQTT
    /// ports at 1883, and the management ports at 15672, if these ports are free.
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_BASE_PORT)]
    base_port: u16,
    /// Require clients to log in, and create the user `admin`.
    ///
    /// The password is written to the file admin-password in --dir. The nodes use mutual TLS between each other, with
    /// temporary certificates.
    #[arg(long)]
    auth: bool,
}

pub(crate) async fn run(args: DevArgs, output: Output) -> Result<(), Failure> {
    let count: u16 = if args.nodes == "1" { 1 } else { 3 };
    let signals = Signals::catch()?;
    check_directory(&args.dir, count)?;
    let ports = ports::choose(args.base_port, count)?;
    let auth = args.auth.then(|| AuthFiles::create(&args.dir)).transpose()?;
    let mut arguments =
        vec!["--auto-create-topics=true".to_owned(), "--links-allow=127.0.0.0/8:*,[::1]:*".to_owned()];
    arguments.extend(auth.iter().flat_map(AuthFiles::node_arguments));
    let spec = ClusterSpec { binary: current_binary()?, directory: args.dir.clone(), ports, arguments };
    let mut processes = LocalCluster::new(&spec);

    output.warn_of_slow_build();
    output.note(format!("starting {} in {}", counted(count, "node"), args.dir.display()));
    processes.start_all()?;
    let result = tokio::select! {
        biased;
        _ = signals.wait() => Ok(()),
        result = supervise(&mut processes, &args, auth.as_ref(), output) => result,
    };
    signals.exit_on_next();
    let stop_result = stop(&mut processes, output).await;
    result.and(stop_result)
}

/// Fails if the directory holds a cluster of another size, whose nodes would not know each other.
fn check_directory(dir: &Path, count: u16) -> Result<(), Failure> {
    let node_count = (1..=9).filter(|id| dir.join(format!("node-{id}")).is_dir()).count();
    if node_count == 0 || node_count == usize::from(count) {
        return Ok(());
    }
    Err(Failure::CannotStart {
        code: "WRONG_CLUSTER",
        message: format!(
            "{} contains a {node_count}-node cluster: use --nodes {node_count}, choose another --dir, or delete the directory",
            dir.display()
        ),
    })
}

/// Waits until the nodes are ready, prints the welcome text, and then restarts nodes that exit. Returns only with an
/// error, for example if a node fails to start or no node is left running.
async fn supervise(
    processes: &mut LocalCluster,
    args: &DevArgs,
    auth: Option<&AuthFiles>,
    output: Output,
) -> Result<(), Failure> {
    let report_ready = |spec: &quorate_processes::NodeSpec, elapsed: Duration| {
        output.note(format!(
            "  node {} ready after {:.1} s: clients 127.0.0.1:{}, metrics http://127.0.0.1:{}/metrics, log {}",
            spec.id,
            elapsed.as_secs_f64(),
            spec.ports.client,
            spec.ports.http,
            spec.log.display()
        ));
    };
    processes.wait_ready(READY_TIMEOUT, report_ready).await?;
    if let Some(auth) = auth
        && !auth.wait_for_admin(&processes.addresses()).await?
    {
        output
            .note("warning: the new password of admin does not work; the cluster may already have had users");
    }
    processes.check()?;
    print_welcome(processes, args, auth, output)?;
    let mut restart_times = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(exit_error) = processes.check() {
            restart(processes, &exit_error, &mut restart_times, output)?;
            if processes.nodes().iter().all(|node| node.pid().is_none()) {
                return Err(exit_error.into());
            }
        }
    }
}

/// Restarts a node that has exited, unless its last restart was less than [`UPTIME_TO_RESTART_MIN`] ago.
/// `restart_times` holds the time of each node's last restart, by the name of its process.
fn restart(
    processes: &mut LocalCluster,
    exit_error: &ProcessError,
    restart_times: &mut BTreeMap<String, Instant>,
    output: Output,
) -> Result<(), Failure> {
    let ProcessError::Exited { name, exit, .. } = exit_error else { return Ok(()) };
    let Some(index) = processes.nodes().iter().position(|n| n.command().name == *name) else { return Ok(()) };
    if restart_times.get(name).is_some_and(|time| time.elapsed() < UPTIME_TO_RESTART_MIN) {
        output.note(format!("{name} failed again and stays down\n{}", describe_process_error(exit_error)));
        return Ok(());
    }
    restart_times.insert(name.clone(), Instant::now());
    processes.start(index)?;
    let pid = processes.nodes().get(index).and_then(|n| n.pid()).unwrap_or_default();
    output.note(format!("{name} exited ({exit}); restarted as process {pid}"));
    Ok(())
}

/// The JSON output of `dev`. Each list has one item for each node.
#[derive(Serialize)]
struct Welcome {
    ready: bool,
    nodes: Vec<String>,
    dashboards: Vec<String>,
    amqp: Vec<String>,
    mqtt: Vec<String>,
    management: Vec<String>,
    pids: Vec<Option<u32>>,
    password_file: Option<String>,
}

fn print_welcome(
    processes: &LocalCluster,
    args: &DevArgs,
    auth: Option<&AuthFiles>,
    output: Output,
) -> Result<(), Failure> {
    let addresses = processes.addresses();
    let dashboards = processes.dashboard_urls();
    let amqp_urls: Vec<String> =
        processes.amqp_addresses().iter().map(|address| format!("amqp://{address}")).collect();
    let mqtt_urls: Vec<String> =
        processes.mqtt_addresses().iter().map(|address| format!("mqtt://{address}")).collect();
    let ports = processes.nodes().iter().map(|node| node.spec().ports);
    let api_urls: Vec<String> = ports
        .map(|ports| format!("http://127.0.0.1:{}/api", ports.management.unwrap_or(ports.dashboard)))
        .collect();
    let password_file = auth.map(|auth| auth.password_file.display().to_string());
    if output.is_json() {
        return output.document(&Welcome {
            ready: true,
            nodes: addresses,
            dashboards,
            amqp: amqp_urls,
            mqtt: mqtt_urls,
            management: api_urls,
            pids: processes.nodes().iter().map(|node| node.pid()).collect(),
            password_file,
        });
    }
    let web = dashboards.first().map_or("", |url| url.trim_end_matches('/'));
    let curl_login = if auth.is_some() { " -u admin" } else { "" };
    let mut dashboard = dashboards.first().cloned().unwrap_or_default();
    let amqp_login = if auth.is_some() { "log in as admin" } else { "any user, such as guest" };
    let amqp = format!("{} ({amqp_login})", amqp_urls.join(" "));
    let mqtt = format!("{} (also over WebSocket)", mqtt_urls.join(" "));
    let api = api_urls.first().cloned().unwrap_or_default();
    let mut exports = String::new();
    // By default, commands connect to the default ports of `dev`.
    if args.base_port != DEFAULT_BASE_PORT {
        exports += &format!("  export QUORATE_NODES={}\n", addresses.join(","));
    }
    if let Some(file) = password_file {
        dashboard += &format!(" (sign in as admin, with the password in {file})");
        let quoted = file.replace('\'', r"'\''");
        exports += &format!("  export QUORATE_USER=admin QUORATE_PASSWORD_FILE='{quoted}'\n");
    }
    let pids: Vec<String> =
        processes.nodes().iter().filter_map(|n| n.pid()).map(|pid| pid.to_string()).collect();
    output.text(format!(
        "\nThe cluster is ready (processes {}).\n\nDashboard: {dashboard}\nAMQP:      {amqp}\nMQTT:      {mqtt}\nHTTP API:  {web}/v1 for messages, {api} for management\n\n\
         Try, in another terminal:\n\n{exports}  \
         quorate queue create packing orders '*.paid'\n  \
         quorate publish orders 'a book' --routing-key 7.paid\n  \
         curl{curl_login} -d 'a pen' '{web}/v1/vhosts/%2F/topics/orders/messages?routing_key=8.paid'\n  \
         quorate consume packing --count 2\n  \
         quorate cluster status\n\nCtrl-C stops it.",
        pids.join(", ")
    ))
}

async fn stop(processes: &mut LocalCluster, output: Output) -> Result<(), Failure> {
    output.note("\nstopping");
    for report in processes.stop_all(STOP_TIMEOUT).await? {
        let outcome = match report.exit {
            Some(exit) if exit.success() => "stopped".to_owned(),
            Some(exit) => format!("exited ({exit})"),
            None => format!("did not stop within {} s and was killed", STOP_TIMEOUT.as_secs()),
        };
        output.note(format!("  node {} {outcome}", report.node));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_with_another_cluster_size_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_directory(dir.path(), 3).is_ok());
        for id in 1..=3 {
            std::fs::create_dir(dir.path().join(format!("node-{id}"))).unwrap();
        }
        assert!(check_directory(dir.path(), 3).is_ok());
        assert_eq!(check_directory(dir.path(), 1).unwrap_err().code(), "WRONG_CLUSTER");
    }
}
