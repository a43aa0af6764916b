//! Required permissions for the methods of `quorate.v1.Access`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::{AuditEvent, caller, check, guard, guarded};
use crate::admin::access::{AccessService, grant_to_proto};
use crate::admin::{RpcResult, token_renewal};
use crate::auth::Requirement::Global;
use quorate_types::Permission::Administer;
use quorate_wire::v1::access_server::Access;
use quorate_wire::{status_of, v1};
use tonic::{Request, Response};

guarded! {
    Access using access; {
        async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> RpcResult<v1::WhoAmIResponse> {
            let caller = caller(&request)?;
            let user = caller.user().unwrap_or_default().to_owned();
            let grants = caller.grants().map_err(|refusal| status_of(&refusal))?;
            let grants = grants.iter().map(grant_to_proto).collect();
            Ok(Response::new(v1::WhoAmIResponse { user, roles: caller.roles(), grants }))
        }

        // A caller can renew only the streams of its own user.
        async fn renew_token(&self, request: Request<v1::RenewTokenRequest>) -> RpcResult<v1::RenewTokenResponse> {
            let caller = caller(&request)?;
            self.gateway.respond(token_renewal::renew_token(&self.cluster.local, request.get_ref(), &caller).await)
        }

        async fn update_user(&self, request: Request<v1::UpdateUserRequest>) -> RpcResult<v1::UpdateUserResponse> {
            let caller = caller(&request)?;
            let m = request.get_ref();
            let act = AuditEvent::of("update_user", Some(m.user.clone()), &caller, &request);
            // A user who logged in with a password may change that password, but nothing else about the account.
            let own = caller.logged_in_with_password_of(&m.user) && m.roles.is_none() && !m.remove_password;
            let checked = check(&caller, (!own).then_some(Global(Administer)));
            self.gateway.respond(guard(checked, act, Box::pin(self.access.update_user(m))).await)
        }
    }
    create_user(CreateUserRequest) -> CreateUserResponse: |m| [Global(Administer)], Some(m.user.clone()) => AccessService::create_user;
    delete_user(DeleteUserRequest) -> DeleteUserResponse: |m| [Global(Administer)], Some(m.user.clone()) => AccessService::delete_user;
    list_users(ListUsersRequest) -> ListUsersResponse: |_m| [Global(Administer)], None => AccessService::list_users;
    put_role(PutRoleRequest) -> PutRoleResponse: |m| [Global(Administer)], m.role.as_ref().map(|role| role.name.clone()) => AccessService::put_role;
    delete_role(DeleteRoleRequest) -> DeleteRoleResponse: |m| [Global(Administer)], Some(m.role.clone()) => AccessService::delete_role;
    list_roles(ListRolesRequest) -> ListRolesResponse: |_m| [Global(Administer)], None => AccessService::list_roles;
}
