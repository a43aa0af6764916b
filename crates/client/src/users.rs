//! [`Client`] methods that manage users and roles.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use quorate_types::Reason;
use quorate_wire::v1;

impl Client {
    /// Whether this is the only user who may administer the cluster.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn is_last_administrator(&self, name: &str) -> Result<bool, CallError> {
        let all = v1::ListUsersRequest { limit: 1, ..Default::default() };
        let named = v1::ListUsersRequest { name: name.to_owned(), ..all.clone() };

        Ok(self.users_page(named).await?.administrators == 1
            && self.users_page(all).await?.administrators == 1)
    }

    /// Returns the user and the roles that this client is authenticated as.
    ///
    /// # Errors
    /// [`CallError`]: `UNAUTHENTICATED`, or no answer.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, CallError> {
        let request = v1::WhoAmIRequest {};
        self.call(request, async |node, r| node.access().who_am_i(r).await).await
    }

    /// Creates a user. A user without a password logs in with a token or a certificate. Succeeds if the user already
    /// exists with the same password and roles.
    ///
    /// # Errors
    /// [`CallError`]: `USER_EXISTS`, `ROLE_NOT_FOUND`, `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn create_user(
        &self,
        user: &str,
        password: Option<&str>,
        roles: &[String],
    ) -> Result<(), CallError> {
        self.create_user_with_tags(user, password, roles, &[]).await
    }

    /// Like [`Client::create_user`], for a user with RabbitMQ tags such as `administrator`.
    ///
    /// # Errors
    /// As for [`Client::create_user`].
    pub async fn create_user_with_tags(
        &self,
        user: &str,
        password: Option<&str>,
        roles: &[String],
        tags: &[String],
    ) -> Result<(), CallError> {
        let request = v1::CreateUserRequest {
            user: user.to_owned(),
            roles: roles.to_vec(),
            password: password.map(str::to_owned),
            tags: tags.to_vec(),
            password_is_random: false,
        };
        self.create_user_from(request).await
    }

    /// Like [`Client::create_user`], with all fields of the request.
    ///
    /// # Errors
    /// As for [`Client::create_user`].
    pub async fn create_user_from(&self, request: v1::CreateUserRequest) -> Result<(), CallError> {
        let client = self.for_password(request.password.as_deref())?;
        client.call(request, async |node, r| node.access().create_user(r).await).await.map(drop)
    }

    /// Changes or removes a user's password. Open connections continue: [`Self::update_user`] can also close them.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn change_password(&self, user: &str, password: Option<&str>) -> Result<(), CallError> {
        let (remove_password, password) = (password.is_none(), password.map(str::to_owned));
        let request =
            v1::UpdateUserRequest { user: user.to_owned(), password, remove_password, ..Default::default() };
        self.update_user(request).await
    }

    /// Replaces all roles of a user.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `ROLE_NOT_FOUND`, `PERMISSION_DENIED`, or no answer.
    pub async fn set_roles(&self, user: &str, roles: &[String]) -> Result<(), CallError> {
        let roles = Some(v1::Roles { names: roles.to_vec() });
        let request = v1::UpdateUserRequest { user: user.to_owned(), roles, ..Default::default() };
        self.update_user(request).await
    }

    /// Replaces all RabbitMQ tags of a user, such as `administrator`.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn set_tags(&self, user: &str, tags: &[String]) -> Result<(), CallError> {
        let tags = Some(v1::Tags { names: tags.to_vec() });
        let request = v1::UpdateUserRequest { user: user.to_owned(), tags, ..Default::default() };
        self.update_user(request).await
    }

    /// Replaces a user's personal grants in one virtual host with RabbitMQ's three patterns.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `VHOST_NOT_FOUND`, `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn set_permissions(&self, user: &str, permissions: v1::Permissions) -> Result<(), CallError> {
        let permissions = Some(permissions);
        let request = v1::UpdateUserRequest { user: user.to_owned(), permissions, ..Default::default() };
        self.update_user(request).await
    }

    /// Removes a user's personal grants in these virtual hosts, if it has any. The user keeps its roles and tags.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn revoke_grants(&self, user: &str, vhosts: &[String]) -> Result<(), CallError> {
        let revoke_vhosts = vhosts.to_vec();
        let request = v1::UpdateUserRequest { user: user.to_owned(), revoke_vhosts, ..Default::default() };
        self.update_user(request).await
    }

    /// Restricts the routing keys that a user may use in one topic. Replaces the user's previous permission for that topic.
    ///
    /// # Errors
    /// As for [`Client::set_permissions`].
    pub async fn set_topic_permission(
        &self,
        user: &str,
        permission: v1::TopicPermission,
    ) -> Result<(), CallError> {
        let topic_permission = Some(permission);
        self.update_user(v1::UpdateUserRequest {
            user: user.to_owned(),
            topic_permission,
            ..Default::default()
        })
        .await
    }

    /// Removes a user's topic permission, if it has one. The user's grants then apply to all routing keys of the topic.
    ///
    /// # Errors
    /// As for [`Client::revoke_grants`].
    pub async fn remove_topic_permission(
        &self,
        user: &str,
        vhost: &str,
        topic: &str,
    ) -> Result<(), CallError> {
        let permission =
            v1::TopicPermission { vhost: vhost.to_owned(), topic: topic.to_owned(), ..Default::default() };
        let remove_topic_permission = Some(permission);
        self.update_user(v1::UpdateUserRequest {
            user: user.to_owned(),
            remove_topic_permission,
            ..Default::default()
        })
        .await
    }

    /// Makes several changes to a user at once.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `ROLE_NOT_FOUND`, `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn update_user(&self, request: v1::UpdateUserRequest) -> Result<(), CallError> {
        let client = self.for_password(request.password.as_deref())?;
        client.call(request, async |node, r| node.access().update_user(r).await).await.map(drop)
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// [`CallError`]: `USER_NOT_FOUND`, `PERMISSION_DENIED`, `INVALID_ARGUMENT` for the last administrator, or no answer.
    pub async fn delete_user(&self, user: &str) -> Result<(), CallError> {
        self.delete_user_from(v1::DeleteUserRequest { user: user.to_owned(), allow_no_administrator: false })
            .await
    }

    /// Like [`Client::delete_user`], with all fields of the request.
    ///
    /// # Errors
    /// As for [`Client::delete_user`].
    pub async fn delete_user_from(&self, request: v1::DeleteUserRequest) -> Result<(), CallError> {
        let (result, retried) =
            self.call_reporting_retry(request, async |node, r| node.access().delete_user(r).await).await;

        // If the delete was retried, the earlier attempt may have succeeded.
        if retried && is_refused(&result, Reason::UserNotFound) { Ok(()) } else { result.map(drop) }
    }

    /// Lists all users, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, or no answer.
    pub async fn users(&self) -> Result<Vec<v1::User>, CallError> {
        let mut users: Vec<v1::User> = Vec::new();

        loop {
            let after = users.last().map(|user| user.name.clone()).unwrap_or_default();
            let page = self.users_page(v1::ListUsersRequest { after, ..Default::default() }).await?;
            users.extend(page.users);

            if !page.has_more {
                return Ok(users);
            }
        }
    }

    /// Returns one page of users.
    ///
    /// # Errors
    /// As for [`Client::users`].
    pub async fn users_page(
        &self,
        request: v1::ListUsersRequest,
    ) -> Result<v1::ListUsersResponse, CallError> {
        self.call(request, async |node, r| node.access().list_users(r).await).await
    }

    /// Looks up a user.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `PERMISSION_DENIED`, or no answer.
    pub async fn user(&self, name: &str) -> Result<Option<v1::User>, CallError> {
        let request = v1::ListUsersRequest { name: name.to_owned(), limit: 1, ..Default::default() };

        Ok(self.users_page(request).await?.users.into_iter().find(|user| user.name == name))
    }

    /// Creates a role without topic permissions, or replaces an existing role.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `LIMIT_REACHED`, `PERMISSION_DENIED`, or no answer.
    pub async fn put_role(&self, name: &str, grants: Vec<v1::Grant>) -> Result<(), CallError> {
        self.put_role_from(v1::UserRole { name: name.to_owned(), grants, topic_permissions: Vec::new() })
            .await
    }

    /// Like [`Client::put_role`], for a role that can have topic permissions.
    ///
    /// # Errors
    /// As for [`Client::put_role`].
    pub async fn put_role_from(&self, role: v1::UserRole) -> Result<(), CallError> {
        let request = v1::PutRoleRequest { role: Some(role) };
        self.call(request, async |node, r| node.access().put_role(r).await).await.map(drop)
    }

    /// Deletes a role that no user has.
    ///
    /// # Errors
    /// [`CallError`]: `ROLE_NOT_FOUND`, `ROLE_IN_USE`, `PERMISSION_DENIED`, or no answer.
    pub async fn delete_role(&self, name: &str) -> Result<(), CallError> {
        let request = v1::DeleteRoleRequest { role: name.to_owned() };
        let (result, retried) =
            self.call_reporting_retry(request, async |node, r| node.access().delete_role(r).await).await;

        // If the delete was retried, the earlier attempt may have succeeded.
        if retried && is_refused(&result, Reason::RoleNotFound) { Ok(()) } else { result.map(drop) }
    }

    /// Lists all roles except the built-in role `admin`, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, or no answer.
    pub async fn roles(&self) -> Result<Vec<v1::UserRole>, CallError> {
        let request = v1::ListRolesRequest {};
        Ok(self.call(request, async |node, r| node.access().list_roles(r).await).await?.roles)
    }
}
