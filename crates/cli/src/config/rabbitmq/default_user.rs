//! Reads the first user from the environment variables of RabbitMQ's image, and from RabbitMQ's configuration. They have no flags and
//! no keys in Quorate's file, so that the password appears neither in the process list nor in `--print-config`.

use super::sources::RabbitMqConfig;
use super::variable;
use crate::output::config_failure::ConfigFailure;
use quorate_node::{Config, DefaultUser};

/// RabbitMQ's default for both the name and the password.
const GUEST: &str = "guest";

const PASSWORD_VARIABLE: &str = "RABBITMQ_DEFAULT_PASS";
const PASSWORD_KEY: &str = "default_pass";

/// Logs the risks of the default user.
pub(crate) fn warn_about_risks(config: &Config) {
    let auth = &config.auth;
    let Some(user) = &auth.default_user else { return };
    let source = if config.inherited.default_user { PASSWORD_KEY } else { PASSWORD_VARIABLE };

    if !auth.enabled {
        tracing::warn!("{source} is set, but any password is accepted: set QUORATE_AUTH=true");
    } else if auth.admin_password_file.is_some() {
        tracing::warn!(
            "RABBITMQ_DEFAULT_USER, _PASS and _VHOST are ignored, because auth.admin_password_file is set"
        );
    } else if user.password == GUEST {
        tracing::warn!(
            "{source} is \"guest\", so anybody who reaches this node can administer it: use this password only for tests"
        );
    }
}

pub(super) fn from_environment() -> Option<DefaultUser> {
    from_config(&RabbitMqConfig::default()).ok().flatten()
}

/// As in RabbitMQ, each variable overrides its key. Unlike there, the password has no default.
pub(super) fn from_config(rabbitmq: &RabbitMqConfig) -> Result<Option<DefaultUser>, ConfigFailure> {
    let read = |name, key| match variable(name) {
        Some(value) => Ok(Some(value)),
        None => rabbitmq.get(key).map(|value| value.filter(|value| !value.is_empty())),
    };

    let Some(password) = read(PASSWORD_VARIABLE, PASSWORD_KEY)? else { return Ok(None) };
    if variable(PASSWORD_VARIABLE).is_none() {
        check_supported(rabbitmq, &password)?;
    }

    Ok(Some(DefaultUser {
        name: read("RABBITMQ_DEFAULT_USER", "default_user")?.unwrap_or_else(|| GUEST.to_owned()),
        password,
        virtual_host: read("RABBITMQ_DEFAULT_VHOST", "default_vhost")?.unwrap_or_else(|| "/".to_owned()),
    }))
}

/// A [`DefaultUser`] has all rights, so it cannot stand for a user with fewer.
fn check_supported(rabbitmq: &RabbitMqConfig, password: &str) -> Result<(), ConfigFailure> {
    let has_tags = rabbitmq.starting_with("default_user_tags.").next().is_some();
    let is_administrator =
        !has_tags || rabbitmq.get("default_user_tags.administrator")?.is_some_and(|value| value == "true");
    let has_all_permissions =
        rabbitmq.starting_with("default_permissions.").all(|(_, pattern)| pattern == ".*");

    if !is_administrator || !has_all_permissions {
        let problem = "the first user must be an administrator with all permissions: put this user into the definitions file";
        return Err(ConfigFailure::rabbitmq("default_user", problem));
    }
    if password.starts_with("encrypted:") {
        return Err(ConfigFailure::rabbitmq(PASSWORD_KEY, "it is encrypted: set RABBITMQ_DEFAULT_PASS"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_the_password() {
        let user = DefaultUser {
            name: GUEST.to_owned(),
            password: "secret".to_owned(),
            virtual_host: "/".to_owned(),
        };

        assert!(!format!("{user:?}").contains("secret"));
    }
}
