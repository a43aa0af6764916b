//! The calls for users, roles and tokens.

use super::calls;
use crate::admin::access::grant_to_proto;
use crate::admin::token_renewal;
use quorate_auth::Caller;
use quorate_auth::Requirement::Global;
use quorate_types::Permission::Administer;
use quorate_types::Refusal;
use quorate_wire::v1;

calls! {
    |admin, request|

    create_user(v1::CreateUserRequest) -> v1::CreateUserResponse {
        needs: [Global(Administer)],
        audit: Some(request.user.clone()),
        handler: admin.access().create_user(request),
    }

    delete_user(v1::DeleteUserRequest) -> v1::DeleteUserResponse {
        needs: [Global(Administer)],
        audit: Some(request.user.clone()),
        handler: admin.access().delete_user(request, &admin.client.caller),
    }

    list_users(v1::ListUsersRequest) -> v1::ListUsersResponse {
        needs: [Global(Administer)],
        audit: None,
        handler: admin.access().list_users(request),
    }

    put_role(v1::PutRoleRequest) -> v1::PutRoleResponse {
        needs: [Global(Administer)],
        audit: request.role.as_ref().map(|role| role.name.clone()),
        handler: admin.access().put_role(request, &admin.client.caller),
    }

    delete_role(v1::DeleteRoleRequest) -> v1::DeleteRoleResponse {
        needs: [Global(Administer)],
        audit: Some(request.role.clone()),
        handler: admin.access().delete_role(request),
    }

    list_roles(v1::ListRolesRequest) -> v1::ListRolesResponse {
        needs: [Global(Administer)],
        audit: None,
        handler: admin.access().list_roles(request),
    }

    update_user(v1::UpdateUserRequest) -> v1::UpdateUserResponse {
        needs: (!changes_only_own_password(request, &admin.client.caller)).then_some(Global(Administer)),
        audit: Some(request.user.clone()),
        handler: admin.access().update_user(request, &admin.client.caller),
    }

    who_am_i(v1::WhoAmIRequest) -> v1::WhoAmIResponse {
        needs: [],
        audit: None,
        handler: describe_caller(request, &admin.client.caller),
    }

    // A caller can renew only the streams of its own user.
    renew_token(v1::RenewTokenRequest) -> v1::RenewTokenResponse {
        needs: [],
        audit: None,
        handler: token_renewal::renew_token(&admin.cluster().local, request, &admin.client.caller),
    }
}

/// A user who logged in with a password may change that password, but nothing else about the account.
fn changes_only_own_password(request: &v1::UpdateUserRequest, caller: &Caller) -> bool {
    let new_password = v1::UpdateUserRequest {
        user: request.user.clone(),
        password: request.password.clone(),
        close_connections: request.close_connections,
        ..Default::default()
    };

    *request == new_password && caller.logged_in_with_password_of(&request.user)
}

async fn describe_caller(_: &v1::WhoAmIRequest, caller: &Caller) -> Result<v1::WhoAmIResponse, Refusal> {
    Ok(v1::WhoAmIResponse {
        user: caller.user().unwrap_or_default().to_owned(),
        roles: caller.roles(),
        grants: caller.grants()?.iter().map(grant_to_proto).collect(),
    })
}
