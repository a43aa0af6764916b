//! `quorate.v1.Access`: manages users and roles, which are stored in the system group (group 0).

use crate::admin::definitions::fields::Fields;
use crate::admin::definitions::users::{add_permissions, permissions_json, topic_permission};
use crate::admin::link_admin::LinkAdmin;
use crate::admin::topology::paging::page_size;
use crate::admin::{administrators, link_owners, read_system};
use crate::data::gateway::Gateway;
use quorate_auth::{Caller, NameMatcher, Passwords, tags};
use quorate_machine::{
    AccessChange, Grant, PasswordHash, RoleRecord, SystemOp, TopicPermission, TopicPermissionChange,
    UserChange, UserRecord,
};
use quorate_types::{
    GroupId, NamePattern, Permission, Reason, Refusal, RoleName, TextFilter, UserName, VhostName,
};
use quorate_wire::{self as wire, v1};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Serves `quorate.v1.Access`.
#[derive(Clone)]
pub(crate) struct AccessService {
    pub(crate) gateway: Gateway,
    pub(crate) links: LinkAdmin,
    pub(crate) passwords: Passwords,
}

impl AccessService {
    /// Applies a change, and returns the response `R`, which has no fields.
    pub(crate) async fn change<R: Default>(&self, change: AccessChange) -> Result<R, Refusal> {
        let gateway = &self.gateway;
        gateway.call(GroupId::SYSTEM, SystemOp::Access(change), gateway.deadline()).await?;
        gateway.wait_for_access_change().await.map(|()| R::default())
    }

    /// Like [`Self::change`], unless that removes the last administrator without the caller's consent.
    async fn change_guarded<R: Default>(
        &self,
        change: AccessChange,
        caller: &Caller,
        allows_no_administrator: bool,
    ) -> Result<R, Refusal> {
        if !allows_no_administrator {
            administrators::check_one_remains(&self.gateway, caller, std::slice::from_ref(&change)).await?;
        }
        self.change(change).await
    }

    pub(crate) async fn create_user(
        &self,
        request: &v1::CreateUserRequest,
    ) -> Result<v1::CreateUserResponse, Refusal> {
        let (name, roles) = (user(&request.user)?, roles(&request.roles)?);
        let password = match &request.password {
            Some(password) => Some(self.hash(password, request.password_is_random).await?),
            None => None,
        };
        let tags = UserChange { tags: Some(parse_tags(&request.tags)?), ..UserChange::default() };
        let user = UserRecord::new(name, password, roles).with(&tags);

        let created =
            self.change(AccessChange::CreateUser { user: user.clone(), only_if_first: false }).await;

        // The request may be a retry whose first attempt has succeeded.
        if created.as_ref().is_err_and(|refusal| refusal.reason == Reason::UserExists)
            && self.has_equal_user(user, request.password.as_deref()).await?
        {
            return Ok(v1::CreateUserResponse {});
        }
        created
    }

    async fn hash(&self, password: &str, is_random: bool) -> Result<PasswordHash, Refusal> {
        if is_random {
            self.passwords.hash_random_password(password)
        } else {
            self.passwords.hash_new_password(password).await
        }
    }

    /// Whether `wanted` is already stored. Each hash has its own salt, so the password is verified instead.
    async fn has_equal_user(&self, wanted: UserRecord, password: Option<&str>) -> Result<bool, Refusal> {
        let stored = read_system(&self.gateway, |system| system.user(&wanted.name).cloned()).await?;
        let Some(stored) = stored else { return Ok(false) };

        let UserRecord { password_epoch, oldest_open_epoch, .. } = stored;
        let with_stored_hash =
            UserRecord { password: stored.password.clone(), password_epoch, oldest_open_epoch, ..wanted };
        if stored != with_stored_hash {
            return Ok(false);
        }

        match (password, &stored.password) {
            (Some(password), Some(hash)) => self.passwords.matches(password, hash).await,
            (password, hash) => Ok(password.is_none() && hash.is_none()),
        }
    }

    pub(crate) async fn update_user(
        &self,
        request: &v1::UpdateUserRequest,
        caller: &Caller,
    ) -> Result<v1::UpdateUserResponse, Refusal> {
        let user = user(&request.user)?;
        let password = match (&request.password, request.remove_password) {
            (Some(_), true) => return Err(Refusal::invalid("cannot both set and remove the password")),
            (Some(password), false) => Some(Some(self.hash(password, request.password_is_random).await?)),
            (None, true) => Some(None),
            (None, false) => None,
        };
        let roles = request.roles.as_ref().map(|new| roles(&new.names)).transpose()?;
        let tags = request.tags.as_ref().map(|new| parse_tags(&new.names)).transpose()?;
        let revoked = parse_vhosts(&request.revoke_vhosts)?;

        let closes_connections = request.close_connections;
        let mut change =
            UserChange { password, roles, tags, revoked, closes_connections, ..UserChange::default() };

        if let Some(v1::Permissions { vhost, configure, write, read }) = &request.permissions {
            let vhost = self.gateway.vhost(vhost).await?.name;
            add_permissions(&mut change, &vhost, [configure, write, read])?;
        }

        if let Some(v1::TopicPermission { vhost, topic, .. }) = &request.remove_topic_permission {
            let topic = (!topic.is_empty()).then(|| wire::topic(topic)).transpose()?;
            change
                .topic_permissions
                .push(TopicPermissionChange::Remove { vhost: wire::vhost(vhost)?, topic });
        }
        if let Some(proto) = &request.topic_permission {
            let vhost = self.gateway.vhost(&proto.vhost).await?.name;
            let permission = topic_permission(Some(vhost), &proto.topic, &proto.write, &proto.read)?;
            change.topic_permissions.push(TopicPermissionChange::Set(permission));
        }

        self.change_guarded(AccessChange::ChangeUser { user, change }, caller, request.allow_no_administrator)
            .await
    }

    pub(crate) async fn delete_user(
        &self,
        request: &v1::DeleteUserRequest,
        caller: &Caller,
    ) -> Result<v1::DeleteUserResponse, Refusal> {
        let user = user(&request.user)?;
        let change = AccessChange::DeleteUser { user: user.clone() };
        let deleted = self.change_guarded(change, caller, request.allow_no_administrator).await;

        // An earlier attempt may have deleted the user, and then failed.
        if deleted.as_ref().err().is_none_or(|refusal| refusal.reason == Reason::UserNotFound) {
            Box::pin(link_owners::disown(&self.links, &BTreeSet::from([user]))).await?;
        }
        deleted
    }

    pub(crate) async fn list_users(
        &self,
        request: &v1::ListUsersRequest,
    ) -> Result<v1::ListUsersResponse, Refusal> {
        let name = (!request.name.is_empty()).then(|| user(&request.name)).transpose()?;

        // The replica is locked only while pointers are copied.
        let (users, roles) = read_system(&self.gateway, |system| {
            let users = match &name {
                Some(name) => system.user(name).cloned().map(Arc::new).into_iter().collect(),
                None => system.users().cloned().collect(),
            };
            (users, system.roles().cloned().collect::<Vec<_>>())
        })
        .await?;

        Ok(select_users(users, &roles, request))
    }

    pub(crate) async fn put_role(
        &self,
        request: &v1::PutRoleRequest,
        caller: &Caller,
    ) -> Result<v1::PutRoleResponse, Refusal> {
        let role = parse_role(&request.role.clone().unwrap_or_default())?;

        self.change_guarded(AccessChange::PutRole { role }, caller, false).await
    }

    pub(crate) async fn delete_role(
        &self,
        request: &v1::DeleteRoleRequest,
    ) -> Result<v1::DeleteRoleResponse, Refusal> {
        self.change(AccessChange::DeleteRole { role: role(&request.role)? }).await
    }

    pub(crate) async fn list_roles(
        &self,
        _: &v1::ListRolesRequest,
    ) -> Result<v1::ListRolesResponse, Refusal> {
        let roles =
            read_system(&self.gateway, |system| system.roles().map(|role| role_to_proto(role)).collect())
                .await?;
        Ok(v1::ListRolesResponse { roles })
    }
}

fn select_users(
    mut users: Vec<Arc<UserRecord>>,
    roles: &[Arc<RoleRecord>],
    request: &v1::ListUsersRequest,
) -> v1::ListUsersResponse {
    let filter = TextFilter::new(&request.name_contains, request.ignore_case);
    users.retain(|user| filter.matches(user.name.as_str()));
    let skipped = users.partition_point(|user| user.name.as_str() <= request.after.as_str());
    let page: Vec<_> =
        users[skipped..].iter().take(page_size(request.limit)).map(|user| user_to_proto(user)).collect();

    v1::ListUsersResponse {
        has_more: skipped + page.len() < users.len(),
        total: users.len() as u64,
        skipped: skipped as u64,
        administrators: administrators::count(&users, roles) as u64,
        users: page,
    }
}

fn user(name: &str) -> Result<UserName, Refusal> {
    UserName::parse(name).map_err(Refusal::invalid)
}

fn role(name: &str) -> Result<RoleName, Refusal> {
    RoleName::parse(name).map_err(Refusal::invalid)
}

/// Unknown tags are allowed, as in RabbitMQ. A list such as `a,b` is refused, because it would become one unknown tag.
fn parse_tags(names: &[String]) -> Result<Vec<String>, Refusal> {
    for name in names {
        if name.is_empty() || name.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control()) {
            return Err(Refusal::invalid("a tag is invalid: write each tag as one word without commas"));
        }
    }

    Ok(names.to_vec())
}

fn parse_vhosts(names: &[String]) -> Result<BTreeSet<VhostName>, Refusal> {
    names.iter().map(|name| VhostName::parse(name).map_err(Refusal::invalid)).collect()
}

pub(crate) fn parse_role(proto: &v1::UserRole) -> Result<RoleRecord, Refusal> {
    let grants = proto.grants.iter().map(grant).collect::<Result<_, _>>()?;

    let mut topic_permissions = Vec::new();
    for v1::TopicPermission { vhost, topic, write, read } in &proto.topic_permissions {
        topic_permissions.push(topic_permission(parse_scope(vhost)?, topic, write, read)?);
    }

    Ok(RoleRecord { name: role(&proto.name)?, grants, topic_permissions })
}

pub(crate) fn roles(names: &[String]) -> Result<Vec<RoleName>, Refusal> {
    names.iter().map(|name| role(name)).collect()
}

pub(crate) fn grant(proto: &v1::Grant) -> Result<Grant, Refusal> {
    let permission = |text: &String| {
        let known = Permission::ALL.map(Permission::as_str).join(", ");
        Permission::from_text(text)
            .ok_or_else(|| Refusal::invalid(format!("unknown permission {text:?}: choose from {known}")))
    };
    let vhost = parse_scope(&proto.vhost)?;
    let names = NameMatcher::of_grant(proto)?.pattern().clone();
    let permissions = proto.permissions.iter().map(permission).collect::<Result<_, _>>()?;
    Ok(Grant { permissions, vhost, names })
}

/// Parses the virtual host of a grant or a topic permission. `None` means all virtual hosts.
fn parse_scope(vhost: &str) -> Result<Option<VhostName>, Refusal> {
    (vhost != VhostName::EVERY).then(|| VhostName::parse(vhost).map_err(Refusal::invalid)).transpose()
}

fn format_scope(vhost: Option<&VhostName>) -> String {
    vhost.map_or(VhostName::EVERY, VhostName::as_str).to_owned()
}

fn topic_permission_to_proto(permission: &TopicPermission) -> v1::TopicPermission {
    v1::TopicPermission {
        vhost: format_scope(permission.vhost.as_ref()),
        topic: permission.topic.to_string(),
        write: permission.write.clone(),
        read: permission.read.clone(),
    }
}

pub(crate) fn grant_to_proto(grant: &Grant) -> v1::Grant {
    let vhost = format_scope(grant.vhost.as_ref());
    let permissions = grant.permissions.iter().map(ToString::to_string).collect();
    let unnamed = v1::Grant { permissions, vhost, ..v1::Grant::default() };

    match &grant.names {
        NamePattern::Filter(filter) => v1::Grant { name_filter: filter.to_string(), ..unnamed },
        NamePattern::Regex(regex) => v1::Grant { name_regex: Some(regex.clone()), ..unnamed },
    }
}

fn user_to_proto(user: &UserRecord) -> v1::User {
    v1::User {
        name: user.name.to_string(),
        roles: user.roles.iter().map(ToString::to_string).collect(),
        has_password: user.password.is_some(),
        tags: user.tags.clone(),
        grants: tags::personal_grants(user).iter().map(grant_to_proto).collect(),
        permissions: permissions_json(user).iter().map(permissions_to_proto).collect(),
        topic_permissions: user.topic_permissions.iter().map(topic_permission_to_proto).collect(),
    }
}

fn permissions_to_proto(json: &Json) -> v1::Permissions {
    let fields = Fields(json);

    v1::Permissions {
        vhost: fields.label("vhost").to_owned(),
        configure: fields.label("configure").to_owned(),
        write: fields.label("write").to_owned(),
        read: fields.label("read").to_owned(),
    }
}

pub(crate) fn role_to_proto(role: &RoleRecord) -> v1::UserRole {
    v1::UserRole {
        name: role.name.to_string(),
        grants: role.grants.iter().map(grant_to_proto).collect(),
        topic_permissions: role.topic_permissions.iter().map(topic_permission_to_proto).collect(),
    }
}
