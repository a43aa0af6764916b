//! `quorate definitions`: exports and imports everything except messages.

use crate::commands::configure::suggest_yes;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted, table_of};
use crate::process::input;
use crate::process::output_file::OutputFile;
use clap::Subcommand;
use quorate_client::{Client, v1};
use quorate_types::Refusal;
use serde::Serialize;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

/// Most imports end before the first note.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "\
Definitions are virtual hosts, topics, queues, bindings, policies, links, users, roles and quotas. The import reads
RabbitMQ's exports and Quorate's own. It deletes nothing, and lists what it skips. With --vhost, both commands
apply to one virtual host, without users.

Examples:
  quorate definitions import rabbitmq.json --dry-run
  quorate definitions import rabbitmq.json
  quorate definitions import shop.json --vhost shop       the export of one virtual host
  quorate definitions export --file definitions.json";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum DefinitionsCommand {
    /// Write the definitions as JSON, including passwords and their hashes.
    Export {
        /// Output file, or `-` for standard output.
        #[arg(long, short, value_name = "PATH", default_value = "-")]
        file: PathBuf,
        /// Replace the file if it exists.
        #[arg(long)]
        overwrite: bool,
    },
    /// Create and change objects until they match a file.
    Import {
        /// Definitions file, or `-` for standard input.
        #[arg(value_name = "PATH")]
        file: PathBuf,
        /// Only show what would change.
        #[arg(long)]
        dry_run: bool,
        /// Import even if a policy or setting removes waiting messages.
        #[arg(long, conflicts_with = "dry_run")]
        yes: bool,
        /// Succeed even if a virtual host, queue, exchange or binding is skipped.
        #[arg(long)]
        allow_skipped: bool,
        /// Pause the shovels and other links that the import creates.
        #[arg(long)]
        pause_links: bool,
    },
}

/// Covers the whole cluster, or `only` this virtual host.
pub(crate) async fn run(
    command: DefinitionsCommand,
    args: ClientArgs,
    only: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    match command {
        DefinitionsCommand::Export { file, overwrite } => {
            let request =
                v1::ExportDefinitionsRequest { virtual_host: only.map(str::to_owned), ..Default::default() };

            write_export(&args.connect().await?.export_definitions(request).await?, &file, overwrite, output)
                .await
        }
        DefinitionsCommand::Import { file, dry_run, yes, allow_skipped, pause_links } => {
            let text = input::read_text(&file).await?;

            // The file can contain passwords.
            args.lazy_client()?.check_can_send_password()?;

            let request = v1::ImportDefinitionsRequest {
                file: text.into(),
                virtual_host: only.map(str::to_owned),
                dry_run,
                allow_deletion: yes,
                is_restore: false,
                pause_links,
            };
            let report = import(&args.connect().await?, request, output).await?;

            output.result(format_report(&report, dry_run), &report)?;

            check_complete(&report, allow_skipped)
        }
    }
}

/// Fails if an import skips a virtual host, queue, exchange or binding.
pub(super) fn check_complete(
    report: &v1::ImportDefinitionsResponse,
    allows_skipped: bool,
) -> Result<(), Failure> {
    if report.missing_objects == 0 || allows_skipped {
        return Ok(());
    }

    let missing = counted(report.missing_objects, "object");
    Err(Failure::Refused(Refusal::invalid(format_args!(
        "{missing} cannot be imported, so messages could go nowhere: correct the definitions, or add --allow-skipped"
    ))))
}

/// Imports a file, and shows that a long import is still running.
async fn import(
    client: &Client,
    request: v1::ImportDefinitionsRequest,
    output: Output,
) -> Result<v1::ImportDefinitionsResponse, Failure> {
    let mut running = pin!(client.import_definitions(request));
    let mut waited = Duration::ZERO;

    loop {
        if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut running).await {
            return result.map_err(suggest_yes);
        }
        waited += PROGRESS_INTERVAL;
        output.note(format!(
            "still importing after {} s; if this fails, run it again to continue",
            waited.as_secs()
        ));
    }
}

#[derive(Serialize)]
struct Exported {
    file: String,
}

async fn write_export(
    definitions: &[u8],
    path: &Path,
    overwrite: bool,
    output: Output,
) -> Result<(), Failure> {
    let json: Value = serde_json::from_slice(definitions).map_err(|error| Failure::Output(error.into()))?;
    let text = format!("{json:#}\n");

    let [queues, topics] = ["queues", "exchanges"].map(|list| {
        json[list].as_array().into_iter().flatten().filter(|object| object.get("settings").is_some()).count()
            as u64
    });
    if queues + topics > 0 {
        output.note(format!(
            "warning: RabbitMQ would ignore the field `settings` of {} and {}, which has the type standard or later changes",
            counted(queues, "queue"),
            counted(topics, "topic")
        ));
    }

    match OutputFile::open(path, overwrite).await? {
        OutputFile::Stdout => return output.bytes(text.as_bytes()),
        OutputFile::Stream(mut stream) => {
            stream.write_all(text.as_bytes()).await.map_err(Failure::Output)?;
            stream.flush().await.map_err(Failure::Output)?;
        }
        OutputFile::Regular(mut file) => {
            file.writer.write_all(text.as_bytes()).await.map_err(Failure::Output)?;
            file.finish().await.map_err(Failure::Output)?;
        }
    }

    let file = path.display().to_string();
    output.result(format!("exported the definitions to {file}"), &Exported { file })
}

pub(super) const COLUMNS: &[Column<v1::ImportedObject>] = &[
    ("ACTION", |object| object.action.clone()),
    ("KIND", |object| object.kind.clone()),
    ("VHOST", |object| object.virtual_host.clone()),
    ("NAME", |object| object.name.clone()),
    ("DETAIL", |object| object.detail.clone()),
];

pub(super) fn format_report(report: &v1::ImportDefinitionsResponse, is_dry_run: bool) -> String {
    let count = |action: &str| report.objects.iter().filter(|object| object.action == action).count();
    let [created, changed, skipped] = ["create", "change", "skip"].map(count);
    let removed = counted(report.removed_messages, "waiting message");

    let mut text =
        if report.objects.is_empty() { String::new() } else { table_of(COLUMNS, &report.objects) + "\n\n" };
    if is_dry_run {
        text += &format!("dry run: would create {created}, change {changed} and skip {skipped}");
        text.extend(
            (report.removed_messages > 0).then(|| format!("; would remove {removed}, which needs --yes")),
        );
    } else {
        text += &format!("created {created}, changed {changed} and skipped {skipped}");
        text.extend((report.removed_messages > 0).then(|| format!("; removed {removed}")));
    }

    text
}
