//! Creates the first user and imports the changes of the definitions file. The node is not ready until both steps are done.

use super::failure::{Failure, FailureSignal};
use super::first_user::create_first_user;
use crate::admin::access::AccessService;
use crate::admin::definitions::{Entries, Object, Origin, unavailable_hosts};
use crate::admin::node_status::{NodeStatus, placed_groups};
use crate::admin::topology::listing::catalog::Catalog;
use crate::admin::{definitions, read_system};
use crate::auth::Caller;
use crate::config::Config;
use quorate_machine::{AppliedDefinitions, Op, System, SystemOp};
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::v1;
use std::collections::BTreeSet;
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

/// A virtual host without a majority must not keep the file from being imported.
const SESSION_WAIT_MAX: Duration = Duration::from_secs(5);

/// After this time, an unavailable virtual host no longer keeps a restarted node from serving the others.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(20);

const NOT_IMPORTED: &str = "the definitions have not been imported";
const NO_USERS: &str = "there are no users, so no client could log in: set the environment variables RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS, or auth.admin_password_file, or import users with QUORATE_DEFINITIONS_FILE";

/// The steps that fill a cluster from the settings of this node.
pub(super) struct Provisioning {
    pub(super) status: Arc<NodeStatus>,
    pub(super) service: AccessService,
    pub(super) config: Config,
    /// Whether the data directory already belonged to a cluster when this process started.
    pub(super) is_restart: bool,
    /// Whether the data directory is one of those with which the cluster was formed.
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

    /// Only the first file of a cluster must succeed. Otherwise a file that once worked could keep all nodes from serving after a
    /// power cut.
    async fn import(&self, path: &Path) {
        let read = || async {
            let uses_file = !self.status.gateway.is_standby() && (self.is_founder || self.is_restart);
            if uses_file { self.read_applied().await.map(Some) } else { Ok(None) }
        };
        let Some(applied) = self.repeat(NOT_IMPORTED, read).await else {
            tracing::info!("this node receives its definitions from the cluster, and not from the file");
            return;
        };

        let mut import = pin!(self.import_every_host(path));
        if !self.is_first(&applied) {
            if timeout(IMPORT_WAIT_MAX, &mut import).await.is_ok() {
                return;
            }
            tracing::warn!(
                "the definitions file is not applied yet: the import continues while the node serves"
            );
            self.report_ready();
        }
        import.await;
    }

    /// An unavailable virtual host delays only its own entries.
    async fn import_every_host(&self, path: &Path) {
        loop {
            let postponed = self.repeat(NOT_IMPORTED, || self.try_import(path)).await;
            if postponed.is_empty() {
                return;
            }

            tracing::warn!(vhosts = ?postponed, "the definitions file waits for unavailable virtual hosts");
            while unavailable_hosts(&self.service.gateway, postponed.clone()).await == postponed {
                sleep(PAUSE_MAX).await;
            }
        }
    }

    async fn read_applied(&self) -> Result<AppliedDefinitions, Refusal> {
        read_system(&self.service.gateway, |system| system.definitions().clone()).await
    }

    fn is_first(&self, applied: &AppliedDefinitions) -> bool {
        self.is_founder && applied.is_empty()
    }

    /// Returns the virtual hosts that were unavailable.
    async fn try_import(&self, path: &Path) -> Result<BTreeSet<String>, Refusal> {
        let applied = self.read_applied().await?;
        if self.is_restart {
            self.wait_for_sessions().await;
        }

        match self.import_changes(path, &applied).await {
            // Messages have arrived since the dry run. The next attempt leaves out the entries that would delete them.
            Err(refusal) if refusal.reason == Reason::WouldDeleteMessages => Err(refusal),
            Err(refusal) if !self.is_first(&applied) && !refusal.is_retryable() => {
                tracing::error!(%refusal, "kept the existing definitions: correct the file, and restart a node");
                Ok(BTreeSet::new())
            }
            outcome => outcome,
        }
    }

    /// A new session ends that of a crashed process, and with it the auto-delete queues that the file must declare again.
    async fn wait_for_sessions(&self) {
        let gateway = &self.service.gateway;
        let groups =
            self.status.state.read(|system| placed_groups(system, self.config.node)).unwrap_or_default();
        let is_open = |id: &GroupId| {
            gateway.local_group(*id).is_ok_and(|local| local.forwarder.session().borrow().is_some())
        };

        let deadline = Instant::now() + SESSION_WAIT_MAX;
        while !groups.iter().all(is_open) && Instant::now() < deadline {
            sleep(PAUSE_MIN).await;
        }
    }

    async fn import_changes(
        &self,
        path: &Path,
        applied: &AppliedDefinitions,
    ) -> Result<BTreeSet<String>, Refusal> {
        let gateway = &self.service.gateway;
        let unreadable = |error| Refusal::invalid(format!("cannot read {}: {error}", path.display()));
        let text = tokio::fs::read(path).await.map_err(unreadable)?;
        let mut entries = Entries::parse(&text, applied, &self.service.passwords).await?;

        let node = self.config.node;
        let file = entries.fingerprint();
        let is_change = applied.is_change(node, file);

        let mut postponed = BTreeSet::new();
        let mut record = Vec::new();
        if is_change || applied.is_newest(file) {
            if !self.is_first(applied) {
                postponed = unavailable_hosts(gateway, entries.hosts()).await;
                entries.hold_hosts(&postponed);
            }
            // A mere restart must not undo a revocation.
            if !is_change {
                entries.hold_access();
            }

            let report = self.import_entries(&mut entries, self.is_first(applied)).await?;
            let changes = report.iter().filter(|object| !is_skipped(object)).count();
            if is_change || changes > 0 {
                tracing::info!(target: "audit", file = %path.display(), changes, "imported the definitions");
            }
            record = entries.record_after(&report);
        } else {
            tracing::warn!(
                "ignored the definitions file, because another node has started with a newer one: to return to this file, restart that node with it"
            );
        }

        // Without users, the operator must correct the settings. The next start then applies the whole file.
        let auth = &self.config.auth;
        if auth.enabled && auth.needs_first_user() && !read_system(gateway, System::has_users).await? {
            return Ok(BTreeSet::new());
        }
        let op = SystemOp::RecordDefinitions { node, file, entries: record };
        gateway.call(GroupId::SYSTEM, Op::System(op), gateway.deadline()).await?;

        Ok(postponed)
    }

    /// Returns the lines of the report.
    async fn import_entries(
        &self,
        entries: &mut Entries,
        is_first: bool,
    ) -> Result<Vec<v1::ImportedObject>, Refusal> {
        let mut plan = self.dry_run(entries.candidates()).await?;
        while entries.set_plan(&plan.objects) {
            plan = self.dry_run(entries.candidates()).await?;
        }

        // The first file is tried until it is complete. Its parts would conflict with its correction, or undo changes by hand.
        if plan.missing_objects > 0 && is_first {
            return Err(incomplete(&plan.objects));
        }

        let mut deleting = BTreeSet::new();
        let report = match self.import_and_recheck(entries.changes_without(&deleting)).await {
            Err(refusal) if refusal.reason == Reason::WouldDeleteMessages => {
                deleting = self.find_deleting(entries).await?;
                self.import_and_recheck(entries.changes_without(&deleting)).await?
            }
            outcome => outcome?,
        };
        if report.missing_objects > 0 && (!self.is_restart || is_first) {
            return Err(incomplete(&report.objects));
        }

        let left_out = deleting.iter().map(|object| ("left out", object));
        let weakened = entries.weakened().filter(|policy| !deleting.contains(policy));

        for (precaution, object) in left_out.chain(weakened.map(|policy| ("raised the limits of", policy))) {
            tracing::error!(
                "the import {precaution} {object} in order to delete no message: correct the file, and run `quorate definitions import`"
            );
        }
        for object in entries.given_up() {
            tracing::error!(
                "the import left out {object}, which exists with other settings: change its entry, or run `quorate definitions import`"
            );
        }
        for object in report.objects.iter().filter(|object| is_skipped(object)) {
            tracing::warn!("the import skipped {}", describe(object));
        }
        Ok(report.objects)
    }

    /// Weakens the policies that would delete messages, and returns the objects whose entries would even then. It bisects, because
    /// a file can change thousands of queues.
    async fn find_deleting(&self, entries: &mut Entries) -> Result<BTreeSet<Object>, Refusal> {
        let risky = entries.risky_objects();
        let mut left_out = BTreeSet::from_iter(risky.iter().cloned());
        let mut untested = vec![risky.as_slice()];

        while let Some(group) = untested.pop() {
            let rest = &left_out - &BTreeSet::from_iter(group.iter().cloned());

            if self.dry_run(entries.changes_without(&rest)).await?.removed_messages == 0 {
                left_out = rest;
            } else if group.len() > 1 {
                untested.extend(group.chunks(group.len().div_ceil(2)).rev());
            } else if let Some(policy) = group.first().filter(|object| object.is_policy()) {
                let current = Catalog::fetch_settings(&self.service.gateway, policy.home()).await?;

                if entries.weaken(policy, current.config()) {
                    untested.push(group);
                } else {
                    entries.weaken_below(policy, current.config());
                }
            }
        }
        Ok(left_out)
    }

    async fn dry_run(&self, file: String) -> Result<v1::ImportDefinitionsResponse, Refusal> {
        self.submit(&v1::ImportDefinitionsRequest { file: file.into(), dry_run: true, ..Default::default() })
            .await
    }

    /// Nodes that start together import at the same time, and each skips objects that another has just created. A second import
    /// skips only the objects that are really wrong.
    async fn import_and_recheck(&self, file: String) -> Result<v1::ImportDefinitionsResponse, Refusal> {
        let request = &v1::ImportDefinitionsRequest { file: file.into(), ..Default::default() };
        let mut first = self.submit(request).await?;
        if !first.objects.iter().any(is_skipped) {
            return Ok(first);
        }

        let second = self.submit(request).await?;
        first.objects.retain(|object| !is_skipped(object));
        first.objects.extend(second.objects);

        Ok(v1::ImportDefinitionsResponse { missing_objects: second.missing_objects, ..first })
    }

    async fn submit(
        &self,
        request: &v1::ImportDefinitionsRequest,
    ) -> Result<v1::ImportDefinitionsResponse, Refusal> {
        definitions::import_from(Origin::Settings, &self.service, &Caller::Unrestricted, request).await
    }
}

fn is_skipped(object: &v1::ImportedObject) -> bool {
    object.action == "skip"
}

fn incomplete(report: &[v1::ImportedObject]) -> Refusal {
    /// Keeps the line in the log and in `/readyz` readable.
    const NAMED_MAX: usize = 10;

    let skipped = report.iter().filter(|object| is_skipped(object)).take(NAMED_MAX);
    let list = Vec::from_iter(skipped.map(describe)).join("; ");

    Refusal::invalid(format!("correct the file, because the import skips {list}"))
}

fn describe(line: &v1::ImportedObject) -> String {
    format!("{} ({})", Object::reported(line), line.detail)
}
