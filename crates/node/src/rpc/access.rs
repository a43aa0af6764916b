//! `quorate.v1.Access`: manages users and roles, which are stored in the system group (group 0).

use crate::auth::{Caller, Passwords};
use crate::data::gateway::Gateway;
use quorate_machine::{AccessChange, Grant, Op, RoleRecord, System, UserChange, UserRecord};
use quorate_types::{Filter, GroupId, NamespaceName, Permission, Reason, Refusal, RoleName, UserName};
use quorate_wire::status_of;
use quorate_wire::v1::{self, access_server::Access};
use tonic::{Request, Response, Status};

/// The namespace of a grant that applies to all namespaces.
const EVERY_NAMESPACE: &str = "*";

/// Implements `quorate.v1.Access`.
#[derive(Clone)]
pub(crate) struct AccessService {
    gateway: Gateway,
    passwords: Passwords,
}

impl AccessService {
    pub(crate) fn new(gateway: Gateway, passwords: Passwords) -> Self {
        Self { gateway, passwords }
    }

    async fn change(&self, change: AccessChange) -> Result<(), Refusal> {
        let gateway = &self.gateway;
        gateway.call(GroupId::SYSTEM, Op::Access(change), gateway.deadline()).await?;
        // Wait for the local replica, so that the next call through this node sees the change.
        gateway.current_replica(GroupId::SYSTEM, gateway.deadline()).await.map(drop)
    }

    async fn read_system<R>(&self, read_system: impl FnOnce(&System) -> R) -> Result<R, Refusal> {
        let gateway = &self.gateway;
        let system = gateway.current_replica(GroupId::SYSTEM, gateway.deadline()).await?;
        let not_ready = || Refusal::new(Reason::NotReady, "group 0 has no system state");
        system.read(|machine| machine.system().map(read_system)).ok_or_else(not_ready)
    }

    async fn handle_create_user(&self, request: v1::CreateUserRequest) -> Result<(), Refusal> {
        let (name, roles) = (user(&request.user)?, roles(&request.roles)?);
        let password = match request.password {
            Some(password) => Some(self.passwords.hash_new_password(&password).await?),
            None => None,
        };
        self.change(AccessChange::CreateUser {
            user: UserRecord { name, password, roles },
            only_if_first: false,
        })
        .await
    }

    async fn handle_update_user(&self, request: v1::UpdateUserRequest) -> Result<(), Refusal> {
        let name = user(&request.user)?;
        let password = match (request.password, request.remove_password) {
            (Some(_), true) => return Err(Refusal::invalid("cannot both set and remove the password")),
            (Some(password), false) => Some(Some(self.passwords.hash_new_password(&password).await?)),
            (None, true) => Some(None),
            (None, false) => None,
        };
        let roles = request.roles.map(|new| roles(&new.names)).transpose()?;
        self.change(AccessChange::ChangeUser { user: name, change: UserChange { password, roles } }).await
    }
}

fn user(name: &str) -> Result<UserName, Refusal> {
    UserName::parse(name).map_err(Refusal::invalid)
}

fn role(name: &str) -> Result<RoleName, Refusal> {
    RoleName::parse(name).map_err(Refusal::invalid)
}

fn roles(names: &[String]) -> Result<Vec<RoleName>, Refusal> {
    names.iter().map(|name| role(name)).collect()
}

pub(crate) fn grant(proto: &v1::Grant) -> Result<Grant, Refusal> {
    let permission = |text: &String| {
        let known = Permission::ALL.map(Permission::as_str).join(", ");
        Permission::from_text(text)
            .ok_or_else(|| Refusal::invalid(format!("unknown permission {text:?}: choose from {known}")))
    };
    let namespace = match proto.namespace.as_str() {
        EVERY_NAMESPACE => None,
        name => Some(NamespaceName::parse(name).map_err(Refusal::invalid)?),
    };
    let names = Filter::parse(&proto.name_filter).map_err(Refusal::invalid)?;
    let permissions = proto.permissions.iter().map(permission).collect::<Result<_, _>>()?;
    Ok(Grant { permissions, namespace, names })
}

pub(crate) fn grant_to_proto(grant: &Grant) -> v1::Grant {
    let namespace = grant.namespace.as_ref().map_or(EVERY_NAMESPACE, |n| n.as_str()).to_owned();
    let permissions = grant.permissions.iter().map(ToString::to_string).collect();
    v1::Grant { permissions, namespace, name_filter: grant.names.to_string() }
}

fn user_to_proto(user: &UserRecord) -> v1::User {
    v1::User {
        name: user.name.to_string(),
        roles: user.roles.iter().map(ToString::to_string).collect(),
        has_password: user.password.is_some(),
    }
}

fn role_to_proto(role: &RoleRecord) -> v1::UserRole {
    v1::UserRole { name: role.name.to_string(), grants: role.grants.iter().map(grant_to_proto).collect() }
}

fn respond<T>(outcome: Result<T, Refusal>) -> Result<Response<T>, Status> {
    outcome.map(Response::new).map_err(|refusal| status_of(&refusal))
}

#[tonic::async_trait]
impl Access for AccessService {
    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let caller = request.extensions().get::<Caller>();
        let user = caller.and_then(Caller::user).unwrap_or_default().to_owned();
        respond(Ok(v1::WhoAmIResponse { user, roles: caller.map(Caller::roles).unwrap_or_default() }))
    }

    async fn create_user(
        &self,
        request: Request<v1::CreateUserRequest>,
    ) -> Result<Response<v1::CreateUserResponse>, Status> {
        respond(self.handle_create_user(request.into_inner()).await.map(|()| v1::CreateUserResponse {}))
    }

    async fn update_user(
        &self,
        request: Request<v1::UpdateUserRequest>,
    ) -> Result<Response<v1::UpdateUserResponse>, Status> {
        respond(self.handle_update_user(request.into_inner()).await.map(|()| v1::UpdateUserResponse {}))
    }

    async fn delete_user(
        &self,
        request: Request<v1::DeleteUserRequest>,
    ) -> Result<Response<v1::DeleteUserResponse>, Status> {
        let result =
            async { self.change(AccessChange::DeleteUser { user: user(&request.get_ref().user)? }).await };
        respond(result.await.map(|()| v1::DeleteUserResponse {}))
    }

    async fn list_users(
        &self,
        _: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersResponse>, Status> {
        let users = self.read_system(|system| system.users().iter().map(user_to_proto).collect()).await;
        respond(users.map(|users| v1::ListUsersResponse { users }))
    }

    async fn put_role(
        &self,
        request: Request<v1::PutRoleRequest>,
    ) -> Result<Response<v1::PutRoleResponse>, Status> {
        let result = async {
            let proto = request.into_inner().role.unwrap_or_default();
            let grants = proto.grants.iter().map(grant).collect::<Result<_, _>>()?;
            self.change(AccessChange::PutRole { role: RoleRecord { name: role(&proto.name)?, grants } }).await
        };
        respond(result.await.map(|()| v1::PutRoleResponse {}))
    }

    async fn delete_role(
        &self,
        request: Request<v1::DeleteRoleRequest>,
    ) -> Result<Response<v1::DeleteRoleResponse>, Status> {
        let result =
            async { self.change(AccessChange::DeleteRole { role: role(&request.get_ref().role)? }).await };
        respond(result.await.map(|()| v1::DeleteRoleResponse {}))
    }

    async fn list_roles(
        &self,
        _: Request<v1::ListRolesRequest>,
    ) -> Result<Response<v1::ListRolesResponse>, Status> {
        let roles = self.read_system(|system| system.roles().iter().map(role_to_proto).collect()).await;
        respond(roles.map(|roles| v1::ListRolesResponse { roles }))
    }
}
