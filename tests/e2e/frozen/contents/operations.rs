//! The traces that an operator leaves in a cluster, and that no backup has.

use super::definitions::CLERK_PASSWORD;
use super::{DEPOT, SHOP};
use crate::frozen::archive::BACKUP;
use crate::frozen::source::run_with_file;
use crate::harness::{Cluster, HttpClient, Node, WAIT_TIMEOUT, group, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{BackupReader, Client, Message, Settings, v1};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;

/// A virtual host that was restored from the backup of [`DEPOT`].
pub const RESTORED: &str = "restored";
/// The same, but its restore never ends.
const UNFINISHED: &str = "unfinished";

/// Returns the task of a restore that must still run when the nodes are killed.
pub async fn operate(cluster: &mut Cluster) -> Result<JoinHandle<Result<()>>> {
    let admin = cluster.client(0)?;

    admin.set_replicas(None, 3).await?;
    sign_in_and_out(&cluster.nodes[0]).await?;
    add_and_remove_node(cluster).await?;
    run_with_file(cluster, &["restore", &format!("{DEPOT}={RESTORED}"), "--file"], BACKUP).await?;
    let restore = begin_restore(cluster).await?;

    admin.drain(3, WAIT_TIMEOUT, Duration::from_mins(10)).await?;
    fill_segment(&admin.vhost(SHOP)).await?;
    snapshot_system_group(cluster).await?;
    Ok(restore)
}

async fn sign_in_and_out(node: &Node) -> Result<()> {
    let anonymous = HttpClient::new(node.ports.dashboard, "clerk", CLERK_PASSWORD);
    let form =
        format!("user=clerk&password={CLERK_PASSWORD}&token={}", form_token(&anonymous, "/sign-in").await?);
    let response = anonymous.send("POST", "/sign-in", form.as_bytes()).await?;

    let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    let signed_in = anonymous.with_header("Cookie", cookie.with_context(|| format!("{response:?}"))?);
    let form = format!("token={}", form_token(&signed_in, "/").await?);
    let response = signed_in.send("POST", "/sign-out", form.as_bytes()).await?;

    ensure!(response.header("location") == Some("/sign-in"), "{response:?}");
    Ok(())
}

async fn form_token(browser: &HttpClient, page: &str) -> Result<String> {
    let response = browser.send("GET", page, b"").await?;
    let rest = response.body.split(r#"name="token" value=""#).nth(1);

    Ok(rest.and_then(|rest| rest.split('"').next()).with_context(|| format!("{response:?}"))?.to_owned())
}

async fn add_and_remove_node(cluster: &mut Cluster) -> Result<()> {
    let admin = cluster.client(0)?;
    let arguments = cluster.nodes[0].arguments.clone();

    let node = cluster.add_node()?;
    node.arguments.extend(arguments);
    node.start()?;
    node.wait_ready().await?;
    admin.remove_node(node.id).await?;

    wait_until("the node to be removed", async || {
        ensure!(admin.status().await?.nodes.len() == 3);
        Ok(())
    })
    .await?;
    cluster.nodes.pop();
    cluster.wait_converged().await.map(drop)
}

async fn begin_restore(cluster: &Cluster) -> Result<JoinHandle<Result<()>>> {
    let backup = std::fs::read(cluster.directory()?.join(BACKUP))?;
    let admin = cluster.client(0)?;

    let task = tokio::spawn(async move {
        let (mut pipe, input) = tokio::io::duplex(backup.len());
        pipe.write_all(&backup[..backup.len() - 1]).await?;

        let names = BTreeMap::from([(DEPOT.to_owned(), UNFINISHED.to_owned())]);
        admin.restore(&mut BackupReader::begin(input).await?, &names, drop).await?;
        Ok(())
    });

    wait_until("the restore to begin", async || {
        ensure!(cluster.status().await?.groups.iter().any(|group| group.vhost == UNFINISHED));
        Ok(())
    })
    .await?;
    Ok(task)
}

/// Seals a segment of the log, and causes a snapshot with all rows of the virtual host. Zeros take no room in the archive.
async fn fill_segment(shop: &Client) -> Result<()> {
    shop.create_topic("ballast", Settings::new()).await?;
    shop.publisher(Default::default()).publish("ballast", Message::new(vec![0; 1 << 20])).await?;

    Ok(shop.delete_topic("ballast").await?)
}

/// Changes a role until each node has a snapshot with all rows of the system group.
async fn snapshot_system_group(cluster: &Cluster) -> Result<()> {
    let admin = cluster.client(0)?;
    let goal = group(&cluster.status().await?, 0)?.commit_index;
    let grants = Vec::from_iter((0..10).map(|number| v1::Grant {
        permissions: vec!["observe".to_owned()],
        vhost: SHOP.to_owned(),
        name_filter: format!("{number:0200}"),
        name_regex: None,
    }));

    wait_until("snapshots of the system group", async || {
        admin.put_role("ballast", grants.clone()).await?;
        admin.delete_role("ballast").await?;

        let status = cluster.status().await?;
        ensure!(group(&status, 0)?.replicas.iter().all(|replica| replica.snapshot_index >= goal));
        Ok(())
    })
    .await
}
