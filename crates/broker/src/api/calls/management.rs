//! The calls for users and connections that follow RabbitMQ's rules. They have no protobuf messages, so the protocol
//! writes the audit log.

use super::Admin;
use crate::admin::definitions::fields::Fields;
use crate::admin::definitions::users::parse_user;
use crate::admin::{administrators, link_owners, read_system};
use quorate_auth::Requirement::Global;
use quorate_auth::{Digest, tags};
use quorate_machine::{AccessChange, UserChange, UserRecord};
use quorate_types::Permission::{Administer, Observe};
use quorate_types::{Refusal, UserName};
use quorate_wire::v1;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Admin {
    /// All stored users, with their password hashes.
    pub async fn user_records(&self) -> Result<Vec<Arc<UserRecord>>, Refusal> {
        self.check_administrator().await?;
        read_system(self.gateway(), |system| system.users().cloned().collect()).await
    }

    /// One stored user, with its password hash.
    pub async fn user_record(&self, name: &str) -> Result<Option<UserRecord>, Refusal> {
        self.check_administrator().await?;
        read_system(self.gateway(), |system| system.user(&UserName::parse(name).ok()?).cloned()).await
    }

    /// Creates or changes a user from its fields in a definitions file. Returns whether it is new.
    pub async fn put_user(&self, name: &str, fields: Fields<'_>) -> Result<bool, Refusal> {
        let current = self.user_record(name).await?;
        let user = UserName::parse(name).map_err(Refusal::invalid)?;
        let password = current.as_ref().and_then(|user| user.password.as_ref());
        let change = parse_user(fields, password, Digest::Sha256, &self.access().passwords).await?;

        let change = match &current {
            Some(current) => {
                let roles = change.tags.as_ref().and_then(|new| tags::roles_after_demotion(current, new));
                let tags = change.tags.map(|shown| tags::stored_tags(current, shown));
                AccessChange::ChangeUser { user, change: UserChange { roles, tags, ..change } }
            }
            None => AccessChange::CreateUser {
                user: UserRecord::new(user, None, Vec::new()).with(&change),
                only_if_first: false,
            },
        };
        self.change_access(change).await?;
        Ok(current.is_none())
    }

    /// Changes a user or a role.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if that would remove the last administrator.
    pub async fn change_access(&self, change: AccessChange) -> Result<(), Refusal> {
        self.change_access_in_order(vec![change]).await
    }

    /// Like [`Self::change_access`] for each change. If together they would remove the last administrator, none is applied.
    pub async fn change_access_in_order(&self, changes: Vec<AccessChange>) -> Result<(), Refusal> {
        self.check_administrator().await?;
        administrators::check_one_remains(self.gateway(), &self.client.caller, &changes).await?;

        let mut deleted = BTreeSet::new();
        let mut outcome = Ok(());
        for change in changes {
            outcome = self.access().change::<()>(change.clone()).await;
            if outcome.is_err() {
                break;
            }
            if let AccessChange::DeleteUser { user } = change {
                deleted.insert(user);
            }
        }

        Box::pin(link_owners::disown(self.link_admin(), &deleted)).await?;
        outcome
    }

    /// Takes the links away from the names of users that do not exist. An earlier attempt to delete them may have failed at that step.
    pub async fn finish_deleting_users(&self, names: &BTreeSet<&str>) -> Result<(), Refusal> {
        self.check_administrator().await?;

        let names = names.iter().filter_map(|name| UserName::parse(name).ok()).collect();
        Box::pin(link_owners::disown(self.link_admin(), &names)).await
    }

    async fn check_administrator(&self) -> Result<(), Refusal> {
        self.refresh_permissions().await?;
        self.check([Global(Administer)])
    }

    /// The connections to virtual hosts, with their channels. A user who may not observe the cluster sees only its own.
    pub async fn visible_connections(&self) -> Result<Vec<v1::ClientConnection>, Refusal> {
        let sees_all = self.client.caller.may(Global(Observe));
        let mut query = v1::ListConnectionsRequest { with_channels: true, ..Default::default() };
        let mut connections = Vec::new();

        loop {
            let mut page = Box::pin(self.cluster().list_connections(&query, &self.client.caller)).await?;
            let next = page.connections.last().filter(|_| page.has_more).map(|last| last.id.clone());
            page.connections.retain(|one| !one.virtual_host.is_empty() && (sees_all || self.owns(one)));
            connections.append(&mut page.connections);

            let Some(after) = next else { return Ok(connections) };
            query.after = after;
        }
    }

    /// Closes one of the [`Self::visible_connections`]. A user needs no permission to close its own.
    ///
    /// # Errors
    /// `CONNECTION_NOT_FOUND`.
    pub async fn close_visible_connection(
        &self,
        connection: v1::ClientConnection,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check((!self.owns(&connection)).then_some(Global(Administer)))?;

        let request = v1::CloseConnectionRequest { id: connection.id, reason: reason.to_owned() };
        self.cluster().close_connection(&request).await.map(drop)
    }

    fn owns(&self, connection: &v1::ClientConnection) -> bool {
        self.client.caller.user() == Some(&connection.user)
    }
}
