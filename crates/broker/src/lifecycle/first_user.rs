//! Creates the first user of a cluster. Only an administrator can create users, so the node creates the first one itself.

use crate::admin::access::AccessService;
use crate::admin::definitions::importable_users;
use crate::admin::definitions::users::add_permissions;
use crate::admin::read_system;
use crate::admin::topology::vhosts::create_and_open_vhost;
use crate::config::auth::{AuthConfig, DefaultUser};
use quorate_auth::tags;
use quorate_machine::{AccessChange, System, UserChange, UserRecord};
use quorate_types::{Reason, Refusal, RoleName, UserName, VhostName};
use quorate_wire::text_file;
use std::path::Path;

/// Creates the user that `config` describes, if any, unless the cluster already has users. If several nodes try, only one succeeds.
pub(super) async fn create_first_user(
    service: &AccessService,
    config: &AuthConfig,
    definitions: Option<&Path>,
) -> Result<(), Refusal> {
    if read_system(&service.gateway, System::has_users).await? {
        return Ok(());
    }

    let user = match (&config.admin_password_file, &config.default_user) {
        (Some(file), _) if config.enabled => admin(service, file).await?,
        (_, Some(user)) => match listed_users(service, user, definitions).await? {
            listed if listed.is_empty() => prepare_default_user(service, user).await?,
            // As in RabbitMQ, the file decides the access. Its import accepts `guest` only if that user exists.
            listed if listed.contains(&user.name) => {
                let password = service.passwords.hash_imported_password(&user.password, None).await?;
                UserRecord::new(
                    UserName::parse(&user.name).map_err(Refusal::invalid)?,
                    Some(password),
                    Vec::new(),
                )
            }
            _ => {
                tracing::warn!("RABBITMQ_DEFAULT_USER is ignored, because the definitions file has users");
                return Ok(());
            }
        },
        (_, None) => return Ok(()),
    };
    let name = user.name.clone();

    match service.change(AccessChange::CreateUser { user, only_if_first: true }).await {
        Ok(()) => tracing::info!(target: "audit", user = name.as_str(), "the first user was created"),
        Err(refusal) if refusal.reason == Reason::UserExists => {}
        Err(refusal) => return Err(refusal),
    }
    Ok(())
}

async fn listed_users(
    service: &AccessService,
    user: &DefaultUser,
    definitions: Option<&Path>,
) -> Result<Vec<String>, Refusal> {
    let Some(file) = definitions else { return Ok(Vec::new()) };
    let unreadable = |error| Refusal::invalid(format!("cannot read {}: {error}", file.display()));
    let text = tokio::fs::read(file).await.map_err(unreadable)?;

    importable_users(&text, user, &service.passwords).await
}

async fn admin(service: &AccessService, file: &Path) -> Result<UserRecord, Refusal> {
    let unreadable = |error| Refusal::invalid(format!("cannot read {}: {error}", file.display()));
    let text = text_file::read_async(file).await.map_err(unreadable)?;
    let password = text_file::new_password(&text).map_err(unreadable)?;
    let password = service.passwords.hash_new_password(password).await?;

    let name = UserName::parse(UserName::ADMIN).map_err(Refusal::invalid)?;
    let role = RoleName::parse(RoleName::ADMIN).map_err(Refusal::invalid)?;

    Ok(UserRecord::new(name, Some(password), vec![role]))
}

/// Creates the user's virtual host, and returns the user to create. The host comes first, because a start that finds a user creates nothing.
async fn prepare_default_user(service: &AccessService, user: &DefaultUser) -> Result<UserRecord, Refusal> {
    let name = UserName::parse(&user.name).map_err(Refusal::invalid)?;
    let vhost = VhostName::parse(&user.virtual_host).map_err(Refusal::invalid)?;
    let password = service.passwords.hash_imported_password(&user.password, None).await?;

    match service.gateway.vhost(vhost.as_str()).await {
        Err(refusal) if refusal.reason == Reason::VhostNotFound => {
            create_and_open_vhost(&service.gateway, &vhost).await?;
        }
        existing => drop(existing?),
    }

    let mut change = UserChange { tags: Some(vec![tags::ADMINISTRATOR.to_owned()]), ..UserChange::default() };
    add_permissions(&mut change, &vhost, [".*"; 3])?;

    Ok(UserRecord::new(name, Some(password), Vec::new()).with(&change))
}
