//! The node against which a rule runs, and the ways to observe it.

use super::{Adapter, Login, Outgoing, other_version};
use crate::access::start_nodes_with_auth;
use crate::harness::{Cluster, get, wait_until};
use crate::traces::Collector;
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Client, Message, Reason, Settings, TraceParent, v1};
use serde_json::{Value as Json, json};

/// An application that may use all names that begin with `app.`.
pub const APP: Login =
    Login { user: "app", password: "a-password-of-the-app", vhost: "shop", name: "billing" };

// Each of these is a topic, and a queue that receives its messages.
pub const JOBS: &str = "app.jobs";
pub const RESULTS: &str = "app.results";
pub const SECRET: &str = "secret";

/// One node with authentication and tracing. It has the user of [`APP`], and the user `shovel`, who may also impersonate.
pub struct Fixture {
    /// An administrator's client for the virtual host `shop`.
    pub admin: Client,
    cluster: Cluster,
    collector: Collector,
}

impl Fixture {
    pub async fn start() -> Result<Self> {
        let collector = Collector::default();
        let arguments = vec![
            format!("--trace-collector=127.0.0.1:{}", collector.start().await?),
            "--log-format=json".to_owned(),
        ];
        let cluster = start_nodes_with_auth(other_version::new_cluster()?, |_| Ok(arguments.clone())).await?;
        let node = Self { admin: cluster.client_of(0)?.vhost("shop"), cluster, collector };

        let users = [("app", ""), ("shovel", "impersonator")]
            .map(|(name, tags)| json!({ "name": name, "password": APP.password, "tags": tags }));
        node.import(json!({ "vhosts": [{ "name": "shop" }], "users": users })).await?;
        node.permit(r"^app\.").await?;

        for name in [JOBS, RESULTS, SECRET] {
            node.admin.create_topic(name, Default::default()).await?;
            node.admin.create_queue(name, Default::default(), &[(name, "#")]).await?;
        }
        other_version::hand_over(&node.cluster).await?;
        Ok(node)
    }

    pub async fn finish(self) -> Result<()> {
        other_version::check_leaders(&self.cluster).await?;
        self.cluster.finish().await
    }

    pub async fn connect<A: Adapter>(&self, login: Login) -> Result<A> {
        A::connect(&self.cluster.nodes[0], login).await
    }

    /// Publishes a job through a new client.
    pub async fn publish_once<A: Adapter>(&self) -> Result<()> {
        self.connect::<A>(APP).await?.publish(JOBS, Outgoing::default()).await
    }

    pub async fn import(&self, definitions: Json) -> Result<()> {
        let request =
            v1::ImportDefinitionsRequest { file: definitions.to_string().into(), ..Default::default() };
        self.admin.import_definitions(request).await?;
        Ok(())
    }

    /// Gives both users all permissions for the names that match a regular expression.
    pub async fn permit(&self, names: &str) -> Result<()> {
        let permissions = ["app", "shovel"].map(|user| json!({ "user": user, "vhost": "shop", "configure": names, "write": names, "read": names }));
        self.import(json!({ "permissions": permissions })).await
    }

    pub async fn set_password(&self, login: Login, close_connections: bool) -> Result<()> {
        let request = v1::UpdateUserRequest {
            user: login.user.to_owned(),
            password: Some(login.password.to_owned()),
            close_connections,
            ..Default::default()
        };
        Ok(self.admin.update_user(request).await?)
    }

    pub async fn set_quota(&self, quota: v1::Quota) -> Result<()> {
        Ok(self
            .admin
            .put_quota(v1::Quota { scope: Some(v1::quota::Scope::User(APP.user.to_owned())), ..quota })
            .await?)
    }

    pub async fn add_job(&self) -> Result<()> {
        self.admin.publisher(Default::default()).publish(JOBS, Message::new("a job")).await?;
        Ok(())
    }

    /// Adds a queue that receives one job, and refuses all further ones.
    pub async fn add_full_queue(&self, name: &str) -> Result<()> {
        self.admin.create_queue(name, Settings::new().max_length(1), &[(JOBS, "#")]).await?;
        self.add_job().await
    }

    /// Makes the node demand this percentage of the disk space that is free. Above 200, the shortage is critical.
    pub async fn restart_with_disk_limit(&mut self, percent: u64) -> Result<()> {
        let node = &mut self.cluster.nodes[0];
        let disk = rustix::fs::statvfs(&node.directory)?;
        node.arguments
            .push(format!("--disk-free-bytes-min={}", disk.f_bavail * disk.f_frsize / 100 * percent));

        node.kill().await?;
        node.start()?;
        node.wait_ready().await
    }

    pub async fn counters(&self, queue: &str) -> Result<v1::QueueCounters> {
        let described = self.admin.describe_queue(queue).await?;
        described.stats().counters.context("the queue has no counters")
    }

    /// The value of a series, without the prefix `quorate_`. A missing series has the value 0.
    pub async fn metric(&self, series: &str) -> Result<u64> {
        let (_, page) = get(self.cluster.nodes[0].ports.http, "/metrics").await?;
        let prefix = format!("quorate_{series} ");

        Ok(page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or("0").parse()?)
    }

    pub async fn expect_metric(&self, series: &str, expected: u64) -> Result<()> {
        wait_until(series, async || {
            let value = self.metric(series).await?;
            ensure!(value == expected, "it is {value} instead of {expected}");
            Ok(())
        })
        .await
    }

    /// Checks that a publish is not accepted for now, and is counted under this reason. Its client may fail or keep retrying.
    pub async fn expect_put_off(
        &self,
        reason: Reason,
        publish: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let before = self.refusals(reason).await?;
        let counted = wait_until(reason.code(), async || {
            ensure!(self.refusals(reason).await? > before, "no such refusal is counted");
            Ok(())
        });

        tokio::select! {
            biased;
            Ok(()) = publish => bail!("the publish was accepted"),
            counted = counted => counted,
        }
    }

    async fn refusals(&self, reason: Reason) -> Result<u64> {
        let suffix = format!("refused_total{{reason=\"{}\"}}", reason.code());
        Ok(self.metric(&format!("publish_{suffix}")).await?
            + self.metric(&format!("requests_{suffix}")).await?)
    }

    pub async fn expect_all_spans(&self, trace: TraceParent) -> Result<()> {
        wait_until("one span of each kind", async || {
            let mut names = Vec::from_iter(self.collector.spans_of(trace).into_iter().map(|span| span.name));
            names.sort();
            ensure!(
                names == ["quorate commit", "quorate deliver", "quorate publish", "quorate settle"],
                "{names:?}"
            );
            Ok(())
        })
        .await
    }

    /// The log lines that have this target and these fields.
    pub fn log_lines(&self, target: &str, fields: &Json) -> Vec<Json> {
        let log = self.cluster.nodes[0].log();
        let mut lines: Vec<Json> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();

        lines.retain(|line| {
            line["target"] == target
                && fields.as_object().into_iter().flatten().all(|(name, value)| line[name] == *value)
        });
        lines
    }

    pub async fn expect_log(&self, target: &str, fields: Json) -> Result<()> {
        wait_until("a line in the log", async || {
            ensure!(!self.log_lines(target, &fields).is_empty(), "no line of {target} has {fields}");
            Ok(())
        })
        .await
    }
}
