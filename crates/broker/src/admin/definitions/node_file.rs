//! Imports the `definitions_file` of a node as written, or not at all. [`DefinitionFiles`] decides when.

use super::access_plan::Origin;
use super::fields::decode_json;
use super::plan::Plan;
use crate::admin::access::AccessService;
use crate::admin::read_system;
use crate::cluster::state::ClusterState;
use quorate_auth::Caller;
use quorate_machine::{DefinitionFiles, DefinitionsEvent, Fingerprint, NodeStart, Op, System, SystemOp};
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::v1;
use ring::digest::{SHA256, digest};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// All nodes must compute the same fingerprint.
const SALT: [u8; 16] = *b"definitions file";

/// Nodes that start together import at the same time, and each is refused the objects that another has just created.
const PASSES_MAX: usize = 3;

/// How often a running import looks whether it is still needed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The definitions file of this node.
pub(crate) struct NodeFile<'a> {
    pub(crate) service: &'a AccessService,
    pub(crate) state: &'a ClusterState,
    pub(crate) path: &'a Path,
    pub(crate) node: NodeId,
    pub(crate) start: NodeStart,
    /// Whether no client could log in without a stored user.
    pub(crate) needs_users: bool,
}

impl NodeFile<'_> {
    /// Records the file, and imports it if it is due.
    ///
    /// # Errors
    /// Why the file is not in force, which the cluster status then reports.
    pub(crate) async fn apply(&self) -> Result<(), Refusal> {
        let unreadable = |error| Refusal::invalid(format!("cannot read {}: {error}", self.path.display()));
        let text = tokio::fs::read(self.path).await.map_err(unreadable);
        let file = fingerprint(self.service, text.as_deref().unwrap_or_default()).await?;

        let mut files = read_files(self.service).await?;
        if files.file_of(self.node) != Some(file) {
            let event = DefinitionsEvent::Read { node: self.node, start: self.start };
            files = record(self.service, file, event).await?;
        }

        if self.start == NodeStart::Joining {
            tracing::info!("this node receives its definitions from the cluster, and not from the file");
            return Ok(());
        }
        if !files.is_due(file) && files.awaits_first_import() {
            return Err(Refusal::invalid("another node has another file, which is not imported yet"));
        }
        if !files.is_due(file) {
            tracing::info!("the cluster has already imported this definitions file, or a newer one");
            return Ok(());
        }

        let outcome = tokio::select! {
            biased;
            outcome = async { self.import(file, text?).await } => outcome,
            () = self.wait_until_overtaken(file) => return Err(overtaken()),
        };
        if let Err(refusal) = &outcome
            && files.problem_of(self.node) != Some(&refusal.message)
        {
            record(self.service, file, DefinitionsEvent::Refused(refusal.message.clone())).await?;
        }
        outcome
    }

    async fn import(&self, file: Fingerprint, text: Vec<u8>) -> Result<(), Refusal> {
        let gateway = &self.service.gateway;
        let request = v1::ImportDefinitionsRequest { file: text.into(), ..Default::default() };
        let mut passes = 0;

        let report = loop {
            let plan =
                Box::pin(Plan::new(Origin::Settings, self.service, &Caller::Unrestricted, &request)).await?;
            plan.report.check_valid()?;
            plan.check_deletes_nothing()?;

            if !record(self.service, file, DefinitionsEvent::ImportBegan).await?.is_due(file) {
                return Err(overtaken());
            }
            let report = Box::pin(plan.apply(self.service)).await?;

            passes += 1;
            match report.check_valid() {
                Ok(()) => break report,
                Err(refusal) if passes == PASSES_MAX => {
                    return Err(Refusal::invalid(format!("it is imported in part: {}", refusal.message)));
                }
                Err(_) => {}
            }
        };

        tracing::info!(target: "audit", file = %self.path.display(), "imported the definitions");
        for skipped in report.skipped() {
            tracing::warn!("the import skipped {skipped}");
        }

        // Without users, the operator must correct the settings. The next start then repeats the import.
        if self.needs_users && !read_system(gateway, System::has_users).await? {
            return Ok(());
        }
        record(self.service, file, DefinitionsEvent::ImportEnded(report.differences())).await?;
        Ok(())
    }

    /// A slow import must not overwrite what a newer file or an operator has changed since.
    async fn wait_until_overtaken(&self, file: Fingerprint) {
        while self.state.read(|system| system.definitions().is_due(file)) != Some(false) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Lets the cluster know that an operator has imported a file, in case it is the file of a node.
pub(super) async fn record_import_by_hand(
    service: &AccessService,
    text: &[u8],
    differences: String,
) -> Result<(), Refusal> {
    if !read_files(service).await?.is_empty() {
        let file = fingerprint(service, text).await?;
        record(service, file, DefinitionsEvent::ImportedByHand(differences)).await?;
    }
    Ok(())
}

fn overtaken() -> Refusal {
    Refusal::new(Reason::NotReady, "another import has overtaken this one")
}

async fn read_files(service: &AccessService) -> Result<DefinitionFiles, Refusal> {
    read_system(&service.gateway, |system| system.definitions().clone()).await
}

/// Returns the state after the event.
async fn record(
    service: &AccessService,
    file: Fingerprint,
    event: DefinitionsEvent,
) -> Result<DefinitionFiles, Refusal> {
    let gateway = &service.gateway;
    let op = Op::System(SystemOp::RecordDefinitions { file, event });

    gateway.call(GroupId::SYSTEM, op, gateway.deadline()).await?;
    read_files(service).await
}

/// Does not depend on white space, or on the order of fields.
async fn fingerprint(service: &AccessService, text: &[u8]) -> Result<Fingerprint, Refusal> {
    let content = match decode_json(text) {
        Ok(mut json) => {
            json.sort_all_objects();
            json.to_string()
        }
        Err(_) => String::from_utf8_lossy(text).into_owned(),
    };

    // A fast hash on disk would let a thief guess a password in the file.
    let slow = service.passwords.hash_with_salt(&content, SALT).await?;
    let hash = digest(&SHA256, slow.0.as_bytes());

    Ok(Fingerprint(u64::from_le_bytes(std::array::from_fn(|index| hash.as_ref()[index]))))
}
