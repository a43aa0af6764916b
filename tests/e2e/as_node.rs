//! Tests `--as-node` with authentication and TLS. Commands get their settings from the environment, as in a pod of the Helm chart.

use crate::access::{ADMIN_PASSWORD, expect_refusal};
use crate::harness::{
    Authority, Cluster, CommandOutput, Node, consume, numbered_payloads, publish, run_with_variables,
    wait_until,
};
use crate::recovery::lose_disks;
use anyhow::{Result, ensure};
use quorate_client::v1::access_client::AccessClient;
use quorate_client::{Credentials, Reason, v1};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;
use tonic::metadata::MetadataValue;

const NEW_PASSWORD: &str = "a-password-that-was-generated-again";
const PEER_NAME: &str = "quorate-0.quorate-peers.test";
const EXPIRY_YEAR: i32 = 2090;

/// Three nodes. One authority signs the certificates of nodes and clients.
struct Release {
    cluster: Cluster,
    authority: Authority,
    /// The file with the administrator's password.
    secret: PathBuf,
    /// The option `--as-node`, with a file that contains no setting.
    as_node: String,
    /// The environment of the first node.
    variables: Vec<(String, String)>,
}

impl Release {
    async fn install() -> Result<Self> {
        let mut cluster = Cluster::new(3)?;
        let directory = cluster.directory()?.to_owned();
        let secret = directory.join("password");
        let config = directory.join("quorate.toml");
        std::fs::write(&secret, ADMIN_PASSWORD)?;
        std::fs::write(&config, "")?;

        let authority = Authority::new(&directory, "ca")?;
        let client = authority.issue("client", EXPIRY_YEAR)?;
        let peer = authority.issue_for("peer", EXPIRY_YEAR, &["localhost", "127.0.0.1", PEER_NAME])?;
        let settings = [
            ("tls-client-cert", text(&client.cert)),
            ("tls-client-key", text(&client.key)),
            ("tls-peer-cert", text(&peer.cert)),
            ("tls-peer-key", text(&peer.key)),
            ("tls-peer-ca", text(&authority.ca)),
            ("tls-peer-names", PEER_NAME.to_owned()),
            ("auth", "true".to_owned()),
            ("auth-admin-password-file", text(&secret)),
        ];

        cluster.options = authority.client_options(None)?;
        cluster.options.credentials = Some(Credentials::password("admin", ADMIN_PASSWORD)?);
        for node in &mut cluster.nodes {
            node.arguments = settings.iter().map(|(name, value)| format!("--{name}={value}")).collect();
            node.start()?;
        }
        cluster.wait_ready().await?;

        let for_commands = [
            ("pod", "quorate-0".to_owned()),
            ("peers", cluster.nodes.iter().map(Node::as_peer).collect::<Vec<_>>().join(",")),
            // The advertised name does not resolve, as when DNS is stale.
            ("advertise-peer", format!("{PEER_NAME}:1")),
            ("listen-peer", format!("0.0.0.0:{}", cluster.nodes[0].ports.peer)),
            ("nodes", cluster.nodes[0].address()),
            ("ca", text(&authority.ca)),
            ("user", "admin".to_owned()),
            ("password-file", text(&secret)),
        ];
        let variables =
            settings.into_iter().chain(for_commands).map(|(name, value)| variable(name, value)).collect();

        Ok(Self { cluster, authority, secret, as_node: format!("--as-node={}", config.display()), variables })
    }

    /// Runs a command as `kubectl exec` does in the first pod.
    async fn exec(&self, arguments: &[&str]) -> Result<CommandOutput> {
        run_with_variables(&self.variables, arguments).await
    }

    /// Runs `quorate cluster recover --yes` with the identity of the first node.
    async fn recover(&self, lost: &str, wait: &str) -> Result<CommandOutput> {
        self.exec(&["cluster", "recover", "--lost", lost, "--yes", "--wait", wait, &self.as_node]).await
    }

    /// Sets the password of `admin` to that of the secret.
    async fn reset_password(&self, timeout: &str) -> Result<CommandOutput> {
        let file = text(&self.secret);
        self.exec(&[
            "user",
            "password",
            "admin",
            &self.as_node,
            "--new-password-file",
            &file,
            "--timeout",
            timeout,
        ])
        .await
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn variable(option: &str, value: String) -> (String, String) {
    (format!("QUORATE_{}", option.to_uppercase().replace('-', "_")), value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_password_is_reset_with_the_key_of_a_node() -> Result<()> {
    let mut release = Release::install().await?;

    // The secret is generated again while the volumes remain.
    std::fs::write(&release.secret, NEW_PASSWORD)?;

    for node in &mut release.cluster.nodes[1..] {
        node.kill().await?;
    }
    let alone = release.exec(&["cluster", "status", &release.as_node]).await?;
    ensure!(alone.code == Some(1) && alone.stdout.contains("has no majority"), "{alone:?}");

    release.cluster.nodes[0].kill().await?;
    release.cluster.nodes.iter_mut().try_for_each(Node::start)?;
    release.cluster.wait_ready().await?;
    let locked_out = release.exec(&["cluster", "status"]).await?;
    ensure!(locked_out.stderr.contains("UNAUTHENTICATED"), "{locked_out:?}");

    let reset = release.reset_password("15s").await?;
    ensure!(reset.code == Some(0), "{reset:?}");
    ensure!(
        release.cluster.nodes[0].log().contains(r#"act="update_user" on="admin""#),
        "the reset is not audited"
    );

    wait_until("the new password to work", async || {
        let caller = release.exec(&["user", "whoami"]).await?;
        ensure!(caller.stdout.starts_with("admin, with the roles: admin"), "{caller:?}");
        Ok(())
    })
    .await?;

    release.cluster.options.credentials = Some(Credentials::password("admin", NEW_PASSWORD)?);
    release.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_key_of_a_node_backs_up_a_node_that_has_restarted_alone() -> Result<()> {
    let mut release = Release::install().await?;
    release.cluster.create_subscribed_topic("orders").await?;
    publish(&release.cluster.client_of(0)?, "orders", numbered_payloads("p", 100), &Arc::default()).await?;
    release.cluster.wait_converged().await?;

    // A clean stop writes down how far the log is committed.
    release.cluster.nodes[0].terminate(Duration::from_secs(30)).await?;
    for node in &mut release.cluster.nodes[1..] {
        node.kill().await?;
    }
    release.cluster.nodes[0].start()?;

    let file = text(&release.cluster.directory()?.join("copy.backup"));
    let backup = ["backup", "--all", "--from-replica", "--file", file.as_str(), "--timeout=3s"];
    wait_until("the node to refuse the login", async || {
        let as_admin = release.exec(&backup).await?;
        ensure!(as_admin.code == Some(3) && as_admin.stderr.contains("outdated"), "{as_admin:?}");
        ensure!(as_admin.stderr.contains("--as-node"), "{as_admin:?}");
        Ok(())
    })
    .await?;

    let as_node = release.exec(&[&backup[..5], &[release.as_node.as_str()]].concat()).await?;
    ensure!(as_node.code == Some(0) && as_node.stdout.contains("100 messages in 1 queue"), "{as_node:?}");
    ensure!(release.cluster.nodes[0].log().contains(r#"act="export_vhost""#), "the backup is not audited");
    release.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_key_of_a_node_recovers_a_cluster_also_after_an_interruption() -> Result<()> {
    let mut release = Release::install().await?;
    release.cluster.create_subscribed_topic("orders").await?;
    let client = release.cluster.client_of(0)?;
    let published = publish(&client, "orders", numbered_payloads("p", 100), &Arc::default()).await?;
    release.cluster.wait_converged().await?;

    // The first node asks the second for its data over TLS.
    lose_disks(&mut release.cluster.nodes[2..]).await?;
    let needless = release.recover("2,3", "40s").await?;
    ensure!(needless.code == Some(1) && needless.stderr.contains("needs no recovery"), "{needless:?}");

    lose_disks(&mut release.cluster.nodes[1..2]).await?;
    release.cluster.nodes[1].start()?;
    let as_admin = release.exec(&["cluster", "recover", "--lost", "2,3", "--yes"]).await?;
    ensure!(
        as_admin.stderr.contains("PERMISSION_DENIED") && as_admin.stderr.contains("--as-node"),
        "{as_admin:?}"
    );

    // This time is too short for a second call, so each command takes one step. The first steps may wait for node 2 to start.
    wait_until("the order to halt", async || {
        let interrupted = release.recover("2,3", "1ms").await?;
        ensure!(interrupted.code == Some(3) && interrupted.stderr.contains("the halt of"), "{interrupted:?}");
        Ok(())
    })
    .await?;
    release.cluster.nodes[0].wait_halted("a recovery has halted it").await?;

    let as_admin = release.exec(&["cluster", "recover", "--lost", "2,3", "--yes", "--timeout", "1s"]).await?;
    ensure!(as_admin.code == Some(3) && as_admin.stderr.contains("--as-node"), "{as_admin:?}");
    let status = release.exec(&["cluster", "status", &release.as_node]).await?;
    ensure!(status.stdout.contains("a recovery has halted it"), "{status:?}");

    let recovered = release.recover("2,3", "40s").await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");
    ensure!(release.cluster.nodes[0].log().contains(r#"act="recover""#), "the recovery is not audited");

    release.cluster.wait_ready().await?;
    consume(&client, "orders", 100).await?.check(&[published])?;
    release.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_of_a_running_node_needs_the_permission_to_administer() -> Result<()> {
    let mut release = Release::install().await?;
    let clerk = release.cluster.create_clerk(&[(&["configure", "observe"], "#")]).await?;
    let aside = release.cluster.nodes[2].directory.join("aside-1");
    release.cluster.wait_converged().await?;

    expect_refusal(Reason::PermissionDenied, clerk.rebuild(3, Duration::from_secs(20)).await)?;
    ensure!(!aside.exists());

    let as_admin = release.exec(&["cluster", "rebuild", "3"]).await?;
    ensure!(as_admin.code == Some(0) && aside.exists(), "{as_admin:?}");
    ensure!(release.cluster.nodes[2].check_alive()?, "the node has not kept its process");
    release.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_client_certificate_nor_the_client_port_acts_as_a_node() -> Result<()> {
    let mut release = Release::install().await?;
    std::fs::write(&release.secret, NEW_PASSWORD)?;
    let of_node = release.variables.clone();

    // An attacker chooses the settings of the command, so only the check of the node counts.
    let client = release.authority.issue("application", EXPIRY_YEAR)?;
    release.variables.extend([
        variable("tls-peer-cert", text(&client.cert)),
        variable("tls-peer-key", text(&client.key)),
        variable("tls-peer-names", "localhost".to_owned()),
        variable("advertise-peer", "localhost:1".to_owned()),
    ]);
    let with_client_certificate = release.reset_password("2s").await?;
    ensure!(with_client_certificate.code == Some(3), "{with_client_certificate:?}");

    release.variables = of_node;
    release
        .variables
        .retain(|(name, _)| !name.starts_with("QUORATE_TLS_PEER") && !name.starts_with("QUORATE_AUTH"));
    let without_tls = release.reset_password("2s").await?;
    ensure!(without_tls.code == Some(3), "{without_tls:?}");

    let options = release.authority.client_options(None)?;
    let channel = options.connect.channel(&release.cluster.nodes[0].address(), &options.channel)?;
    let mut request = tonic::Request::new(v1::ListUsersRequest::default());
    request.metadata_mut().insert("quorate-caller", MetadataValue::from_static("node"));
    let on_client_port = AccessClient::new(channel).list_users(request).await;
    ensure!(on_client_port.is_err_and(|status| status.code() == Code::Unauthenticated));

    // This logs in with the first password.
    release.cluster.finish().await
}
