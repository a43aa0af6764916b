//! `quorate restore`: restores virtual hosts from a backup, optionally under new names.

use super::backup::vhost_line;
use super::definitions::format_report;
use super::migrate::definitions::{Definitions, Selection, field, import, only_lists, only_new};
use super::saved_access::SavedAccess;
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::input;
use clap::Args;
use quorate_client::{
    BackupItem, BackupReader, Client, Reason, RestoreError, RestoredVhost, VhostSummary, v1,
};
use quorate_node::BackupCheck;
use serde::Serialize;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use tokio::io::AsyncRead;

const EXAMPLES: &str = "\
The target virtual host must not exist, or must be empty. It refuses requests with VHOST_RESTORING until
the restore is complete. Each restored virtual host is compared with the backup. A failed restore leaves
no data behind. If the command is interrupted, run it again.

Existing users get their permissions back for each virtual host that keeps its name, unless they have some there.
If you name no virtual host, the users, roles and quotas of `backup --all` are restored too. Existing ones stay as they are.

Examples:
  quorate restore --file shop.backup
  quorate restore --file shop.backup --dry-run                check the file, and change nothing
  quorate restore shop --file everything.backup               only this virtual host
  quorate restore shop=shop-of-monday --file shop.backup      under another name
  zstd -d < everything.backup.zst | quorate restore";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// Virtual hosts to restore, as NAME or NAME=NEW-NAME [default: all].
    #[arg(value_name = "NAME[=NEW]", value_parser = parse_rename)]
    vhosts: Vec<(String, String)>,
    /// Backup file, or `-` for standard input.
    #[arg(long, short, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    /// Only check that the backup can be restored; needs no cluster.
    #[arg(long)]
    dry_run: bool,
    /// Restore although existing users or roles differ from the backup.
    #[arg(long)]
    keep_users: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn parse_rename(text: &str) -> Result<(String, String), String> {
    let (name, new) = text.split_once('=').unwrap_or((text, text));
    if name.is_empty() || new.is_empty() {
        return Err(format!("{text:?} is not NAME or NAME=NEW"));
    }
    Ok((name.to_owned(), new.to_owned()))
}

#[derive(Serialize)]
struct Restored<'a> {
    cluster_id: &'a str,
    created_ms: u64,
    vhosts: Vec<RestoredVhost>,
    /// The permissions, users, roles, quotas and other definitions that were imported or left out.
    objects: Vec<v1::ImportedObject>,
}

pub(crate) async fn run(args: RestoreArgs, output: Output) -> Result<(), Failure> {
    let input = input::open(&args.file).await?;
    let names: BTreeMap<String, String> = args.vhosts.iter().cloned().collect();
    if args.dry_run {
        let vhosts = select(verify(input).await?, &names)?;

        let lines: String = vhosts.iter().map(|summary| vhost_line(&summary.vhost, summary)).collect();
        return output.result(format!("the backup can be restored; nothing was changed{lines}"), &vhosts);
    }

    let client = args.client.connect().await?;
    if input::can_read_twice(&args.file).await {
        check_before_restoring(&client, input::open(&args.file).await?, &names).await?;
    }

    let mut backup = BackupReader::begin(input).await.map_err(RestoreError::from)?;
    let saved_file = backup.access().await.map_err(RestoreError::from)?;
    let mut saved = saved_file.map(|file| SavedAccess::parse(file)).transpose()?.unwrap_or_default();
    if !names.is_empty() {
        saved.keep_only_permissions(|vhost| names.contains_key(vhost));
    }
    if saved.has_users() && !args.keep_users {
        check_users(&client, saved.import_request()).await?;
    }
    let declared = Definitions::export(&client).await;

    let spinner = output.spinner("restoring");
    let progress = |parts: u64| spinner.set_message(format!("{parts} parts restored"));
    let loaded = client.load_restore(&mut backup, &names, progress).await;
    spinner.finish_and_clear();

    if let (Err(_), Ok(declared)) = (&loaded, &declared)
        && let Err(failure) = refill_emptied_hosts(&client, declared).await
    {
        output.note(format!("import your definitions again: {failure}"));
    }
    let loaded = loaded?;

    // The virtual hosts open last, so that the status reports any interruption, and the command can be repeated.
    let objects = restore_access(&client, saved, loaded.vhosts()).await;
    let restored = loaded.open().await?;

    let mut lines: String = restored.iter().map(|r| vhost_line(&r.vhost, &r.source)).collect();
    let objects = objects.inspect_err(|_| {
        output.note("the virtual hosts are restored, but the permissions, users, roles and quotas are not");
    })?;
    let mut access = v1::ImportDefinitionsResponse { objects, ..Default::default() };

    let targets = restored.iter().map(|target| target.vhost.as_str()).collect();
    match async { declare_again(&client, &declared?, targets).await }.await {
        Ok(objects) => access.objects.extend(objects),
        Err(failure) => {
            output.note(format!("import the definitions again that are newer than the backup: {failure}"))
        }
    }
    if !access.objects.is_empty() {
        lines += &format!("\n\n{}", format_report(&access, false));
    }

    let document = Restored {
        cluster_id: backup.cluster(),
        created_ms: backup.created_ms(),
        vhosts: restored,
        objects: access.objects,
    };
    output.result(format!("restored{lines}"), &document)
}

/// Imports the saved users, roles and quotas, and the permissions for the virtual hosts that were restored under their own names.
/// Returns what was imported and what was left out.
async fn restore_access(
    client: &Client,
    mut saved: SavedAccess,
    restored: &[RestoredVhost],
) -> Result<Vec<v1::ImportedObject>, Failure> {
    let has_own_name = |name: &str| restored.iter().any(|r| r.vhost == name && r.source.vhost == name);
    let left_out =
        saved.leave_out(|vhost| !has_own_name(vhost), "its virtual host was not restored under this name");
    if saved.is_empty() {
        return Ok(left_out);
    }

    let objects = match client.import_definitions(saved.import_request()).await {
        Ok(report) => report.objects,
        // The administrator of one virtual host may restore its messages, but may not grant permissions.
        Err(error) if error.refusal().reason == Reason::PermissionDenied && !saved.has_users() => {
            saved.leave_out(|_| true, "granting it needs administer@*")
        }
        Err(error) => return Err(error.into()),
    };
    Ok([objects, left_out].concat())
}

/// Fails if a user or role differs from the backup. The settings of a new cluster can bring a revoked password back.
async fn check_users(client: &Client, request: v1::ImportDefinitionsRequest) -> Result<(), Failure> {
    let own_user = client.who_am_i().await?.user;
    let mut plan =
        client.import_definitions(v1::ImportDefinitionsRequest { dry_run: true, ..request }).await?.objects;
    plan.retain(|object| {
        object.action == "skip"
            && (object.kind == "role" || (object.kind == "user" && object.name != own_user))
    });
    if plan.is_empty() {
        return Ok(());
    }

    let names =
        Vec::from_iter(plan.iter().map(|object| format!("{} {}", object.kind, object.name))).join(", ");
    Err(Failure::Usage(format!(
        "these differ from the backup: {names}. Delete them to restore them, or pass --keep-users"
    )))
}

/// A failed restore leaves its target without definitions.
async fn refill_emptied_hosts(client: &Client, declared: &Definitions) -> Result<(), Failure> {
    let current = Definitions::export(client).await?;

    declare_again(client, declared, &declared.hosts_with_queues() - &current.hosts_with_queues())
        .await
        .map(drop)
}

/// Adds the definitions that only the replaced virtual hosts had. Their messages would otherwise find no route.
async fn declare_again(
    client: &Client,
    declared: &Definitions,
    virtual_hosts: BTreeSet<&str>,
) -> Result<Vec<v1::ImportedObject>, Failure> {
    let all = declared.select(&Selection { virtual_hosts, has_all_users: false, own_user: "" });
    let topology = only_lists(&all, &["exchanges", "queues", "bindings"]);

    let mut objects = import(client, &only_new(client, topology).await?, false).await?.objects;

    // A policy that would remove restored messages is refused, which must not hold the queues back.
    let settings = only_new(client, only_lists(&all, &["policies", "parameters"])).await?;
    match import(client, &settings, false).await {
        Ok(report) => objects.extend(report.objects),
        Err(failure) => objects.extend(skipped_settings(&settings, &failure)),
    }
    Ok(objects)
}

/// Names each policy and parameter of a refused file, so that the user can set it again.
fn skipped_settings(file: &Json, failure: &Failure) -> Vec<v1::ImportedObject> {
    let items = ["policies", "parameters"].into_iter().filter_map(|list| file[list].as_array()).flatten();

    let skipped = items.map(|item| v1::ImportedObject {
        action: "skip".to_owned(),
        kind: item["component"].as_str().unwrap_or("policy").replace('_', " "),
        virtual_host: field(item, "vhost").to_owned(),
        name: field(item, "name").to_owned(),
        detail: format!("it is newer than the backup, so set it again: {failure}"),
    });
    skipped.collect()
}

/// Returns the virtual hosts of a backup that `names` lists, or all if it is empty.
fn select(
    mut vhosts: Vec<VhostSummary>,
    names: &BTreeMap<String, String>,
) -> Result<Vec<VhostSummary>, RestoreError> {
    if let Some(missing) = names.keys().find(|name| vhosts.iter().all(|n| n.vhost != **name)) {
        return Err(RestoreError::Missing(missing.clone()));
    }

    vhosts.retain(|summary| names.is_empty() || names.contains_key(&summary.vhost));
    Ok(vhosts)
}

/// Finds a damaged file, a missing virtual host or an occupied target before the first virtual host is replaced.
async fn check_before_restoring(
    client: &Client,
    input: impl AsyncRead + Unpin,
    names: &BTreeMap<String, String>,
) -> Result<(), RestoreError> {
    let mut backup = BackupReader::begin(input).await?;
    let vhosts = loop {
        if let BackupItem::End(vhosts) = backup.next().await? {
            break select(vhosts, names)?;
        }
    };

    let targets =
        Vec::from_iter(vhosts.iter().map(|VhostSummary { vhost, .. }| names.get(vhost).unwrap_or(vhost)));
    let unfinished = client.vhosts().await?.into_iter().filter(|vhost| vhost.restoring);
    let unfinished = BTreeSet::from_iter(unfinished.map(|vhost| vhost.name));

    // The cluster checks the first target itself before it changes anything, and each target that an interrupted run may have opened.
    let first = targets.iter().position(|target| unfinished.contains(*target)).unwrap_or_default();
    for target in targets.into_iter().skip(first + 1) {
        client.check_restore_target(target).await?;
    }
    Ok(())
}

/// Reads a whole backup, and checks that each of its virtual hosts can be restored.
pub(super) async fn verify(input: impl AsyncRead + Unpin) -> Result<Vec<VhostSummary>, Failure> {
    let mut backup = BackupReader::begin(input).await.map_err(RestoreError::from)?;
    let mut check = BackupCheck::default();
    let mut current = String::new();

    loop {
        match backup.next().await.map_err(RestoreError::from)? {
            BackupItem::Vhost { vhost } => current = vhost,
            BackupItem::Part(part) => check.add(part).map_err(|refusal| {
                Failure::RestoreMismatch(format!(
                    "the backup of virtual host {current} cannot be restored: {}",
                    refusal.message
                ))
            })?,
            BackupItem::End(vhosts) => return Ok(vhosts),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::parse_rename;

    #[test]
    fn vhost_argument_may_include_a_new_name() {
        let names = |a: &str, b: &str| Ok((a.to_owned(), b.to_owned()));
        assert_eq!(parse_rename("shop"), names("shop", "shop"));
        assert_eq!(parse_rename("shop=new"), names("shop", "new"));
        assert!(parse_rename("shop=").is_err() && parse_rename("=new").is_err() && parse_rename("").is_err());
    }
}
