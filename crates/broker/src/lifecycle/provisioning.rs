//! Creates the first user and imports the definitions file. The node is not ready until both steps are done.

use super::failure::{Failure, FailureSignal};
use super::first_user::create_first_user;
use crate::admin::access::AccessService;
use crate::admin::definitions::NodeFile;
use crate::admin::node_status::NodeStatus;
use crate::admin::read_system;
use crate::config::Config;
use quorate_machine::{NodeStart, System};
use quorate_types::{Reason, Refusal};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The first pause after a retryable refusal. A single node forms its cluster within a few of these.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause, and the pause while an operator must correct a file.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause grows with the time already spent, so it adds at most a tenth to that time.
const PAUSE_DIVISOR: u32 = 10;

/// After this time, an import no longer keeps a restarted node from serving. It may wait for an unavailable virtual host.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(20);

const NOT_IMPORTED: &str = "the definitions have not been imported";
const NO_USERS: &str = "there are no users, so no client could log in: set the environment variables RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS, or auth.admin_password_file, or import users with QUORATE_DEFINITIONS_FILE";

/// The steps that fill a cluster from the settings of this node.
pub(super) struct Provisioning {
    pub(super) status: Arc<NodeStatus>,
    pub(super) service: AccessService,
    pub(super) config: Config,
    pub(super) start: NodeStart,
    /// Whether this data directory has formed the cluster, at this start or an earlier one.
    pub(super) is_founder: bool,
    pub(super) failure: FailureSignal,
    /// Cancelled when logins no longer need to wait.
    pub(super) ready: CancellationToken,
}

impl Provisioning {
    /// The first value of [`NodeStatus::provisioning`]. `None` if the settings ask for no step.
    pub(super) fn initial_status(config: &Config) -> Option<String> {
        let has_steps =
            config.auth.enabled || config.auth.default_user.is_some() || config.definitions_file.is_some();

        has_steps.then(|| "the users and definitions have not been set up yet".to_owned())
    }

    /// Returns when all steps are done, or when the node must stop.
    pub(super) async fn run(self) {
        let auth = &self.config.auth;
        let needs_user = auth.default_user.is_some() || (auth.enabled && auth.needs_first_user());

        if needs_user && !self.has_users_locally() {
            self.repeat("the first user has not been created", || {
                create_first_user(&self.service, auth, self.config.definitions_file.as_deref())
            })
            .await;
        } else if auth.default_user.is_some() {
            tracing::info!("users already exist, so RABBITMQ_DEFAULT_USER, _PASS and _VHOST change nothing");
        }

        if let Some(file) = &self.config.definitions_file {
            self.import(file).await;
        }

        if auth.enabled && !self.has_users_locally() {
            let read = || read_system(&self.service.gateway, System::has_users);
            let has_users = self.repeat("the users have not been read", read).await;

            match (has_users, needs_user) {
                (true, _) => {}
                (false, true) if self.config.is_single_node() => {
                    return self.failure.fail(Failure::Start(NO_USERS.to_owned()));
                }
                // Another node may have the settings for the first user.
                (false, true) => tracing::warn!("{NO_USERS}"),
                (false, false) => {
                    tracing::warn!("there are no users: only tokens with the admin role can create one")
                }
            }
        }

        self.report_ready();
    }

    fn report_ready(&self) {
        *self.status.provisioning.lock() = None;
        self.ready.cancel();
    }

    /// Needs no majority. A replica that lags can miss the first user.
    fn has_users_locally(&self) -> bool {
        self.status.state.read(System::has_users) == Some(true)
    }

    /// Repeats a step until it succeeds, and reports each failure as the reason why the node is not ready.
    async fn repeat<T, F>(&self, problem: &str, step: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let started = Instant::now();
        let mut last_logged = None;

        loop {
            // The first leader creates the default virtual host when it has recorded the nodes.
            let has_formed = self.status.state.read(|system| !system.vhosts().is_empty()) == Some(true);
            let outcome = if has_formed {
                Box::pin(step()).await
            } else {
                Err(Refusal::new(Reason::NotReady, "the cluster has not formed yet"))
            };
            let refusal = match outcome {
                Ok(result) => return result,
                Err(refusal) => refusal,
            };

            if let Some(reason) = self.status.provisioning.lock().as_mut() {
                *reason = format!("{problem}: {}", refusal.message);
            }
            if refusal.is_retryable() {
                sleep((started.elapsed() / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
                continue;
            }

            if last_logged.as_ref() != Some(&refusal) {
                tracing::error!(%refusal, "{problem}, so the node is not ready: retrying");
                last_logged = Some(refusal);
            }
            sleep(PAUSE_MAX).await;
        }
    }

    /// Only the file of a new cluster must succeed. Otherwise a file could keep all nodes from serving after a power cut.
    async fn import(&self, path: &Path) {
        let Some(is_new_cluster) = self.repeat(NOT_IMPORTED, || self.read_is_new_cluster()).await else {
            tracing::info!("a standby receives its definitions from the cluster, and not from the file");
            return;
        };
        if !self.follows_file() {
            tracing::warn!(
                "the cluster does not use RabbitMQ's definitions file: to import it, set QUORATE_DEFINITIONS_FILE"
            );
            return;
        }

        let auth = &self.config.auth;
        let file = NodeFile {
            service: &self.service,
            state: &self.status.state,
            path,
            node: self.config.node,
            start: self.start,
            needs_users: auth.enabled && auth.needs_first_user(),
        };
        if is_new_cluster {
            return self.repeat(NOT_IMPORTED, || file.apply()).await;
        }

        let mut attempt = pin!(self.repeat(NOT_IMPORTED, || async {
            match file.apply().await {
                Err(refusal) if !refusal.is_retryable() => {
                    tracing::error!(%refusal, "the definitions file is not applied");
                    Ok(())
                }
                outcome => outcome,
            }
        }));
        if timeout(IMPORT_WAIT_MAX, &mut attempt).await.is_err() {
            tracing::warn!(
                "the definitions file is not applied yet: the import continues while the node serves"
            );
            self.report_ready();
            attempt.await;
        }
    }

    /// Whether the file applies to this cluster: see [`Inherited`](crate::Inherited). The replica must have caught up.
    fn follows_file(&self) -> bool {
        !self.config.inherited.definitions_file
            || self.is_founder
            || self.status.state.read(|system| system.definitions().is_empty()) == Some(false)
    }

    /// `None` for a standby, which must become ready without a majority.
    async fn read_is_new_cluster(&self) -> Result<Option<bool>, Refusal> {
        if self.status.parts.serving.is_standby() {
            return Ok(None);
        }

        read_system(&self.service.gateway, |system| {
            let is_new = self.start == NodeStart::Founding || system.definitions().awaits_first_import();
            (!system.is_standby(self.config.node)).then_some(is_new)
        })
        .await
    }
}
