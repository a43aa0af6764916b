//! `quorate serve`: loads the configuration and runs one node until it is stopped or fails.

use crate::config::rabbitmq::{self, default_user};
use crate::config::{LogFormat, RawSettings, Settings, container, read};
use crate::output::Output;
use crate::output::SLOW_BUILD_WARNING;
use crate::output::failure::Failure;
use crate::process::runtime::block_on;
use crate::process::signals::{Signals, ignore_hangup};
use clap::Args;
use quorate_node::{Environment, Node, Protocol};
use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, io};

/// Time limit for a graceful shutdown. A node must exit within 10 s of a signal, and the remaining 500 ms are for the
/// exit of the process itself.
const STOP_WITHIN: Duration = Duration::from_millis(9_500);

/// How often a starting node checks whether it is ready, to announce it.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Starts like RabbitMQ's line, for which Testcontainers and many scripts wait.
const READY_LINE: &str = "Server startup complete; the node is ready";

const EXAMPLES: &str = "\
Options override environment variables, which override the configuration file. --print-config shows the
resulting settings as a valid configuration file.

Examples:
  quorate serve                                     a single node, with data in ./quorate-data
  quorate serve --node 1 --data-dir /var/lib/quorate --listen-client '[::]:7411' --listen-peer '[::]:7421' \\
    --peers 1=10.0.0.1:7421,2=10.0.0.2:7421,3=10.0.0.3:7421
  QUORATE_NODE=2 quorate serve --config /etc/quorate.toml
  quorate serve --print-config > quorate.toml";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ServeArgs {
    /// Read settings from this TOML file.
    #[arg(long, value_name = "PATH", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Print the effective settings, including defaults, and exit.
    #[arg(long)]
    print_config: bool,
    /// Stop when standard input closes.
    ///
    /// Lets a parent process make sure that its nodes stop with it.
    #[arg(long, hide = true)]
    exit_with_parent: bool,
    #[command(flatten)]
    settings: RawSettings,
}

pub(crate) fn run(args: ServeArgs, output: Output) -> Result<(), Failure> {
    let file = args.config.as_deref().map(read).transpose()?.unwrap_or_default();
    let settings = Settings::resolve(args.settings.or(file))?;
    if args.print_config {
        return print(&settings.effective, output);
    }
    // Check this before any file is created or port is opened.
    settings.node.check_exposure()?;
    container::leave_root(&settings)?;
    crate::config::logging::install(&settings.log, settings.node.node.get())?;
    if let Some(warning) = SLOW_BUILD_WARNING {
        tracing::warn!("{warning}");
    }

    block_on(
        settings.worker_threads,
        Box::pin(serve(settings, args.config.as_deref(), args.exit_with_parent, output)),
    )
}

async fn serve(
    mut settings: Settings,
    config_file: Option<&Path>,
    exit_with_parent: bool,
    output: Output,
) -> Result<(), Failure> {
    let signals = Signals::catch()?;
    ignore_hangup()?;

    let environment = Environment::production(&settings.data_dir, &settings.node)?;
    let inherited = rabbitmq::inherit(&mut settings)?;
    default_user::warn_about_risks(&settings.node);
    container::warn_about_ignored_files(&settings, config_file, &inherited);

    // Reading a long log takes time. The node has confirmed nothing until that is done, so a signal can stop it
    // immediately, just as a kill could.
    let mut node = tokio::select! {
        biased;
        signal = signals.wait() => {
            tracing::info!(cause = signal, "stopped before the data directory was open");
            return Ok(());
        }
        started = Node::start(settings.node.clone(), environment) => started?,
    };
    // A node without a web port still serves the requests to the HTTP API that other nodes relay.
    let has_web_port = node.ports().iter().any(|port| port.protocol == Protocol::WEB);
    let pages = has_web_port.then(|| {
        quorate_dashboard::router(node.services(), node.sign_ins(), &settings.node.dashboard_path())
    });
    node.serve_web(pages.unwrap_or_default());

    let ports = node
        .ports()
        .iter()
        .map(|port| format!("{}={}", port.name.trim_start_matches("listen."), port.address));
    tracing::info!(
        ports = Vec::from_iter(ports).join(" "),
        dashboard = node.dashboard_url().map(tracing::field::display),
        data_dir = %settings.data_dir.display(),
        "listening"
    );

    let announce = || announce_ready(settings.log.format, output);
    run_until_stopped(node, signals, exit_with_parent, announce).await
}

/// With logs as text, the line goes to standard output as in RabbitMQ, because some tools read only that stream.
fn announce_ready(format: LogFormat, output: Output) {
    if format == LogFormat::Json || output.text(READY_LINE).is_err() {
        tracing::info!("{READY_LINE}");
    }
}

/// Calls `on_ready` when the node is ready for the first time. Never returns.
async fn watch_readiness(node: &Node, on_ready: impl FnOnce()) -> Infallible {
    while node.unready().is_some() {
        tokio::time::sleep(READY_CHECK_INTERVAL).await;
    }

    on_ready();
    std::future::pending().await
}

/// Runs the node until a signal arrives, the parent process exits or the node fails.
async fn run_until_stopped(
    node: Node,
    signals: Signals,
    exit_with_parent: bool,
    on_ready: impl FnOnce(),
) -> Result<(), Failure> {
    let mut failed = node.failed();
    let stop_reason = tokio::select! {
        biased;
        failure = failed.wait_for(Option::is_some) => Err(failure.ok().and_then(|f| f.clone())),
        signal = signals.wait() => Ok(signal),
        () = wait_for_parent_exit(exit_with_parent) => Ok("parent process exited"),
        never = watch_readiness(&node, on_ready) => match never {},
    };
    signals.exit_on_next();
    match stop_reason {
        Ok(cause) => {
            tracing::info!(cause, "stopping");
            node.shutdown(STOP_WITHIN).await;
            tracing::info!("stopped");
            Ok(())
        }
        Err(Some(failure @ quorate_node::Failure::Restart(_))) => {
            tracing::error!(error = %restart(), "cannot start this program again");
            Err(failure.into())
        }
        // Skip the graceful shutdown: after a storage failure, further writes could overwrite the affected data.
        Err(failure) => Err(failure.map_or(Failure::Interrupted, Failure::from)),
    }
}

/// Replaces this process with a new run of the same command, and returns only if that fails. The process keeps its ID. So it
/// needs no supervisor, and its container does not end a command that `kubectl exec` runs.
fn restart() -> io::Error {
    env::current_exe()
        .map_or_else(|error| error, |program| Command::new(program).args(env::args_os().skip(1)).exec())
}

/// Returns when standard input closes. Never returns if `exit_with_parent` is false.
async fn wait_for_parent_exit(exit_with_parent: bool) {
    if exit_with_parent {
        // Discard the input. A read error also counts as the parent's exit.
        let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
    } else {
        std::future::pending().await
    }
}

fn print(settings: &RawSettings, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.document(settings);
    }
    let text = toml::to_string(settings).map_err(|e| Failure::Output(io::Error::other(e)))?;
    output.text(text.trim_end())
}
