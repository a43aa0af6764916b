//! `quorate backup`: writes a copy of namespaces to a file or to standard output.

use super::restore::verify;
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::terminal;
use crate::process::input;
use crate::process::partial_file::{create_partial, partial_path, sync_and_rename};
use clap::Args;
use futures::TryFutureExt;
use quorate_client::{
    BackupError, BackupSource, BackupWriter, Client, FormatError, NamespaceSummary, ShardSummary, v1,
};
use quorate_node::SystemClock;
use quorate_types::Clock;
use serde_json::json;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};

/// The capacity of each in-memory pipe of a backup to standard output: about one part of the backup.
const PIPE_BYTES: usize = 1 << 20;

const EXAMPLES: &str = "\
A backup contains a namespace's topics, retained messages, subscriptions, counters, bindings, marks,
producers and message ids. Messages that consumers hold are delivered again after a restore. Each shard is
copied at one point in time, while publishing and consuming continue.

Examples:
  quorate backup --file shop.backup --namespace shop
  quorate backup shop clicks --file both.backup
  quorate backup --all --file everything.backup
  quorate backup --all | zstd > everything.backup.zst

The command checks that the backup can be restored, and prints a content hash for each shard.
`quorate restore` prints the same hashes.";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BackupArgs {
    /// Namespaces to back up [default: the value of --namespace].
    namespaces: Vec<String>,
    /// Back up all namespaces, users, roles and quotas.
    #[arg(long, conflicts_with = "namespaces")]
    all: bool,
    /// Copy a single replica, even if no majority is available.
    ///
    /// Use this when a cluster has lost most of its nodes. The newest messages and acks may be missing, especially if
    /// the node has restarted. `quorate cluster recover` restores everything that is on the disk of a node.
    #[arg(long)]
    from_replica: bool,
    /// Output file, or `-` for standard output.
    ///
    /// The file appears only after the whole backup is on disk.
    #[arg(long, short, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: BackupArgs, output: Output) -> Result<(), Failure> {
    if args.file == Path::new("-") {
        if std::io::stdout().is_terminal() {
            return Err(Failure::Usage(
                "refusing to write a binary backup to the terminal; use --file PATH or a pipe".to_owned(),
            ));
        }
        let namespaces = write_stdout(&args, output).await?;
        output.note(summary(&namespaces, "standard output"));
        return Ok(());
    }
    let temporary_path = partial_path(&args.file);
    let file = create_partial(&args.file).await.map_err(Failure::cannot_use(&temporary_path))?;
    let written = write_file(&args, file, output).await;
    if written.is_err() {
        // The partial file is useless. The backup's error matters more than a failure to delete the file.
        drop(tokio::fs::remove_file(&temporary_path).await);
    }
    let (namespaces, name) = (written?, args.file.display().to_string());
    output.result(summary(&namespaces, &name), &json!({ "file": name, "namespaces": namespaces }))
}

async fn write_file(args: &BackupArgs, file: File, output: Output) -> Result<Vec<NamespaceSummary>, Failure> {
    let (namespaces, mut file) = write_backup(args, BufWriter::new(file), output).await?;
    file.flush().await.map_err(Failure::Output)?;
    verify(input::open(&partial_path(&args.file)).await?).await?;

    sync_and_rename(file, &args.file).await.map_err(Failure::Output)?;
    Ok(namespaces)
}

/// Standard output cannot be read back, so the backup is verified on its way there.
async fn write_stdout(args: &BackupArgs, output: Output) -> Result<Vec<NamespaceSummary>, Failure> {
    let (to_copier, mut from_writer) = tokio::io::duplex(PIPE_BYTES);
    let (mut to_verifier, from_copier) = tokio::io::duplex(PIPE_BYTES);

    let write = async { write_backup(args, to_copier, output).await.map(|(namespaces, _)| namespaces) };
    let copy = async move {
        let mut stdout = tokio::io::stdout();
        let mut chunk = Vec::with_capacity(PIPE_BYTES);
        while from_writer.read_buf(&mut chunk).await? > 0 {
            stdout.write_all(&chunk).await?;
            to_verifier.write_all(&chunk).await?;
            chunk.clear();
        }
        stdout.flush().await
    };

    let (namespaces, ..) = futures::try_join!(write, copy.map_err(Failure::Output), verify(from_copier))?;
    Ok(namespaces)
}

async fn write_backup<W: AsyncWrite + Unpin>(
    args: &BackupArgs,
    out: W,
    output: Output,
) -> Result<(Vec<NamespaceSummary>, W), Failure> {
    let client = args.client.connect().await?;
    let cluster = client.status().await?.cluster_id;
    let now = SystemClock.now().get();
    let mut backup = BackupWriter::begin(out, &cluster, now).await.map_err(BackupError::from)?;

    if args.all {
        let request = v1::ExportDefinitionsRequest {
            virtual_host: None,
            access_only: true,
            from_replica: args.from_replica,
        };
        backup.access(&client.export_definitions(request).await?).await.map_err(BackupError::from)?;
    }

    let source = if args.from_replica { BackupSource::Replica } else { BackupSource::Majority };
    let spinner = output.spinner("backing up");
    for namespace in selected_namespaces(args, &client).await? {
        let progress = |bytes: u64| {
            spinner.set_message(terminal::escape_line(&format!("{namespace}: {} KiB", bytes >> 10)))
        };
        client.back_up(&namespace, source, &mut backup, progress).await?;
    }
    spinner.finish_and_clear();
    Ok(backup.end().await.map_err(BackupError::from)?)
}

async fn selected_namespaces(args: &BackupArgs, client: &Client) -> Result<Vec<String>, Failure> {
    if args.all && args.from_replica {
        let namespaces = client.status().await?.groups.into_iter().map(|group| group.namespace);
        return Ok(namespaces.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>().into_iter().collect());
    }
    if args.all {
        let all = client.namespaces().await?;
        return Ok(all.into_iter().filter(|n| !n.restoring).map(|n| n.name).collect());
    }
    let mut names = args.namespaces.clone();
    if names.is_empty() {
        names.push(args.client.namespace.clone());
    }
    names.sort();
    names.dedup();
    Ok(names)
}

fn summary(namespaces: &[NamespaceSummary], destination: &str) -> String {
    let lines: String = namespaces.iter().map(|summary| shard_lines(&summary.namespace, summary)).collect();
    format!("backed up to {destination}{lines}")
}

/// Formats one line for each shard, with `name` as the name of the namespace. A line feed precedes each line.
pub(super) fn shard_lines(name: &str, summary: &NamespaceSummary) -> String {
    let line = |ShardSummary { shard, index, content_hash, .. }: &ShardSummary| {
        format!("\n{name} shard {shard}: log index {index}, content hash {content_hash}")
    };
    summary.shards.iter().map(line).collect()
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Call(error) => error.into(),
            BackupError::Interrupted { .. } => Self::BackupInterrupted(error.to_string()),
            BackupError::Format(FormatError::Io(error)) => Self::Output(error),
            BackupError::Format(error) => Self::Backup(error),
        }
    }
}
