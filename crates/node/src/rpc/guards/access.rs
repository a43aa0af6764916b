//! Required permissions for the methods of `quorate.v1.Access`.

use super::{AuditEvent, caller, check, guard, guarded};
use crate::auth::Requirement::Global;
use quorate_types::Permission::Administer;
use quorate_wire::v1::{self, access_server::Access};
use tonic::{Request, Response, Status};

guarded! {
    Access for dyn Access; {
        async fn update_user(
            &self,
            request: Request<v1::UpdateUserRequest>,
        ) -> Result<Response<v1::UpdateUserResponse>, Status> {
            let caller = caller(&request)?;
            let m = request.get_ref();
            let act = AuditEvent::of("update_user", Some(m.user.clone()), &caller, &request);
            // A user who logged in with a password may change that password, but nothing else about the account.
            let own = caller.logged_in_with_password_of(&m.user) && m.roles.is_none() && !m.remove_password;
            let checked = check(&caller, (!own).then_some(Global(Administer)));
            guard(checked, act, self.0.update_user(request)).await
        }
    }
    who_am_i(WhoAmIRequest) -> WhoAmIResponse: |_m| [], None;
    create_user(CreateUserRequest) -> CreateUserResponse: |m| [Global(Administer)], Some(m.user.clone());
    delete_user(DeleteUserRequest) -> DeleteUserResponse: |m| [Global(Administer)], Some(m.user.clone());
    list_users(ListUsersRequest) -> ListUsersResponse: |_m| [Global(Administer)], None;
    put_role(PutRoleRequest) -> PutRoleResponse: |m| [Global(Administer)], m.role.as_ref().map(|role| role.name.clone());
    delete_role(DeleteRoleRequest) -> DeleteRoleResponse: |m| [Global(Administer)], Some(m.role.clone());
    list_roles(ListRolesRequest) -> ListRolesResponse: |_m| [Global(Administer)], None;
}
