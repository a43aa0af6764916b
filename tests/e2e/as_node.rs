//! Tests `--as-node` with authentication and TLS. Commands get their settings from the environment, as in a pod of the Helm chart.

use crate::access::ADMIN_PASSWORD;
use crate::harness::{Authority, Cluster, CommandOutput, Node, run_with_variables, wait_until};
use anyhow::{Result, ensure};
use quorate_client::v1::access_client::AccessClient;
use quorate_client::{Credentials, v1};
use std::path::{Path, PathBuf};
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
