//! `quorate backup`: writes a copy of virtual hosts to a file or to standard output.

use super::restore::verify;
use super::saved_access::SavedAccess;
use crate::connect::as_node::AsNodeArgs;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, counted, terminal};
use crate::process::input;
use crate::process::output_file::{OutputFile, PartialFile};
use clap::Args;
use futures::TryFutureExt;
use quorate_client::syntax::format_rounded_size;
use quorate_client::{BackupError, BackupSource, BackupWriter, Client, Reason, VhostSummary, v1};
use quorate_node::SystemClock;
use quorate_types::Clock;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The capacity of each in-memory pipe of a backup to a stream: about one part of the backup.
const PIPE_BYTES: usize = 1 << 20;

const EXAMPLES: &str = "\
A backup contains a virtual host's topics, retained messages, queues, counters, bindings,
producers, message ids and permissions. Messages that consumers hold are delivered again after a restore. Each
virtual host is copied at one point in time, while publishing and consuming continue.

Examples:
  quorate backup --file shop.backup --vhost shop
  quorate backup shop clicks --file both.backup
  quorate backup --all --file everything.backup
  quorate backup --all | zstd > everything.backup.zst

The command checks that the backup can be restored, and prints a content hash for each virtual host.
`quorate restore` prints the same hashes.";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BackupArgs {
    /// Virtual hosts to back up [default: the value of --vhost].
    vhosts: Vec<String>,
    /// Back up all virtual hosts, users, roles and quotas.
    #[arg(long, conflicts_with = "vhosts")]
    all: bool,
    /// Copy a single replica, even if no majority is available.
    ///
    /// Use this when a cluster has lost most of its nodes. The newest messages and acks may be missing, especially if
    /// the node has restarted. `quorate cluster recover` restores everything that is on the disk of a node.
    /// A node that has restarted without a majority accepts no login for this, so add --as-node there.
    #[arg(long)]
    from_replica: bool,
    #[command(flatten)]
    as_node: AsNodeArgs,
    /// Output file, or `-` for standard output.
    ///
    /// The file appears only after the whole backup is on disk. A pipe or a device is written directly.
    #[arg(long, short, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: BackupArgs, output: Output) -> Result<(), Failure> {
    let vhosts = match OutputFile::open(&args.file, args.overwrite).await? {
        OutputFile::Stdout => {
            let vhosts = write_stream(&args, tokio::io::stdout(), output).await?;
            output.note(summary(&vhosts, "standard output"));
            return Ok(());
        }
        OutputFile::Stream(stream) => write_stream(&args, stream, output).await?,
        OutputFile::Regular(file) => write_file(&args, file, output).await?,
    };

    output.result(summary(&vhosts, &args.file.display().to_string()), &vhosts)
}

async fn write_file(
    args: &BackupArgs,
    mut file: PartialFile,
    output: Output,
) -> Result<Vec<VhostSummary>, Failure> {
    let (vhosts, writer) = write_backup(args, &mut file.writer, output).await?;
    writer.flush().await.map_err(Failure::Output)?;
    verify(input::open(file.temporary_path()).await?).await?;

    file.finish().await.map_err(Failure::Output)?;
    Ok(vhosts)
}

/// A stream cannot be read back, so the backup is verified on its way there.
async fn write_stream(
    args: &BackupArgs,
    mut stream: impl AsyncWrite + AsFd + Unpin,
    output: Output,
) -> Result<Vec<VhostSummary>, Failure> {
    if stream.as_fd().is_terminal() {
        return Err(Failure::Usage(
            "refusing to write a binary backup to the terminal; use --file PATH or a pipe".to_owned(),
        ));
    }

    let (to_copier, mut from_writer) = tokio::io::duplex(PIPE_BYTES);
    let (mut to_verifier, from_copier) = tokio::io::duplex(PIPE_BYTES);

    let write = async { write_backup(args, to_copier, output).await.map(|(vhosts, _)| vhosts) };
    let copy = async move {
        let mut chunk = Vec::with_capacity(PIPE_BYTES);
        while from_writer.read_buf(&mut chunk).await? > 0 {
            stream.write_all(&chunk).await?;
            to_verifier.write_all(&chunk).await?;
            chunk.clear();
        }
        stream.flush().await
    };

    let (vhosts, ..) = futures::try_join!(write, copy.map_err(Failure::Output), verify(from_copier))?;
    Ok(vhosts)
}

async fn write_backup<W: AsyncWrite + Unpin>(
    args: &BackupArgs,
    out: W,
    output: Output,
) -> Result<(Vec<VhostSummary>, W), Failure> {
    let client = args.as_node.lazy_client(&args.client)?;
    let cluster = client.serving_status().await?.cluster_id;
    let now = SystemClock.now().get();
    let mut backup = BackupWriter::begin(out, &cluster, now).await.map_err(BackupError::from)?;

    let vhosts = selected_vhosts(args, &client).await?;
    let request = v1::ExportDefinitionsRequest {
        access_only: true,
        from_replica: args.from_replica,
        ..Default::default()
    };

    let mut access = SavedAccess::parse(&client.export_definitions(request).await?)?;
    if !args.all {
        access.keep_only_permissions(|vhost| vhosts.iter().any(|name| name == vhost));
    }
    backup.access(&access.to_bytes()).await.map_err(BackupError::from)?;

    let source = if args.from_replica { BackupSource::Replica } else { BackupSource::Majority };
    let spinner = output.spinner("backing up");
    for vhost in vhosts {
        let progress = |bytes: u64| {
            spinner.set_message(terminal::escape_line(&format!("{vhost}: {}", format_rounded_size(bytes))))
        };
        match client.back_up(&vhost, source, &mut backup, progress).await {
            // It was deleted since it was listed.
            Err(BackupError::Call(error)) if args.all && error.refusal().reason == Reason::VhostNotFound => {}
            result => result?,
        }
    }
    spinner.finish_and_clear();
    Ok(backup.end().await.map_err(BackupError::from)?)
}

async fn selected_vhosts(args: &BackupArgs, client: &Client) -> Result<Vec<String>, Failure> {
    if args.all && args.from_replica {
        let vhosts = client.serving_status().await?.groups.into_iter().map(|group| group.vhost);
        return Ok(vhosts.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>().into_iter().collect());
    }
    if args.all {
        let all = client.vhosts().await?;
        return Ok(all.into_iter().filter(|n| !n.restoring).map(|n| n.name).collect());
    }
    let mut names = args.vhosts.clone();
    if names.is_empty() {
        names.push(args.client.vhost().to_owned());
    }
    names.sort();
    names.dedup();
    Ok(names)
}

fn summary(vhosts: &[VhostSummary], destination: &str) -> String {
    let lines: String = vhosts.iter().map(|summary| vhost_line(&summary.vhost, summary)).collect();
    format!("backed up to {destination}{lines}")
}

/// Formats the line for a virtual host, with `name` as its name. A line feed precedes the line.
pub(super) fn vhost_line(name: &str, summary: &VhostSummary) -> String {
    format!(
        "\n{name}: {} in {}, {} in topics and streams; log index {}, content hash {}",
        counted(summary.queued_messages, "message"),
        counted(summary.queues, "queue"),
        summary.stored_messages,
        summary.index,
        summary.content_hash
    )
}
