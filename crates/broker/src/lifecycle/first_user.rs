//! Creates `admin`, the first user of a cluster. Only an administrator can create users, so the node creates the first
//! one itself. Runs at startup if authentication is enabled.

use crate::auth::{AccessControl, AccessView, Passwords};
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use quorate_machine::{AccessChange, Op, SystemOp, UserRecord};
use quorate_types::{GroupId, Reason, Refusal, RoleName, UserName};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

/// The pause between attempts. An attempt can fail because the cluster has no leader yet or still has older nodes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the user `admin` with the password from `file`, unless the cluster already has users. Every node that has a
/// `file` tries, and only one succeeds. A node without a `file` only logs a warning.
pub(super) async fn create_first_user(
    gateway: Gateway,
    state: ClusterState,
    file: Option<PathBuf>,
    passwords: Passwords,
) {
    let mut last_logged = None;
    while !gateway.stopping().is_cancelled() {
        if gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await.is_ok() {
            if state.read(|system| system.has_users()) == Some(true) {
                return;
            }
            let Some(file) = &file else {
                tracing::warn!(
                    "the cluster has no users and auth.admin_password_file is not set: only tokens with the admin role are accepted"
                );
                return;
            };
            match create_admin(&gateway, file, &passwords).await {
                Ok(()) => {
                    return tracing::info!(target: "audit", user = UserName::ADMIN, "the first user was created");
                }
                Err(refusal) if refusal.reason == Reason::UserExists => return,
                Err(refusal) if last_logged.as_ref() != Some(&refusal) => {
                    tracing::warn!(%refusal, "cannot create the first user yet: retrying");
                    last_logged = Some(refusal);
                }
                Err(_) => {}
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Copies the users and roles to `access` until the node stops.
///
/// With `needs_first_user`, nothing is copied before a user exists. Clients then get `NOT_READY` and retry, instead of a final
/// refusal of the correct password.
pub(super) async fn follow_users(state: ClusterState, access: AccessControl, needs_first_user: bool) {
    state
        .follow(AccessView::from_system, |view| {
            if !needs_first_user || view.has_users() || access.is_ready() {
                access.set_view(view);
            }
        })
        .await;
}

async fn create_admin(gateway: &Gateway, file: &Path, passwords: &Passwords) -> Result<(), Refusal> {
    let unreadable = |error| Refusal::invalid(format!("cannot read {}: {error}", file.display()));
    let text = tokio::fs::read_to_string(file).await.map_err(unreadable)?;
    let password = passwords.hash_new_password(text.trim_end_matches(['\r', '\n'])).await?;
    let name = UserName::parse(UserName::ADMIN).map_err(Refusal::invalid)?;
    let role = RoleName::parse(RoleName::ADMIN).map_err(Refusal::invalid)?;
    let user = UserRecord::new(name, Some(password), vec![role]);

    let op = Op::System(SystemOp::Access(AccessChange::CreateUser { user, only_if_first: true }));
    gateway.call(GroupId::SYSTEM, op, gateway.deadline()).await.map(drop)
}
