//! Reads the first user from the environment variables of RabbitMQ's image. They have no flags and no keys in the file, so that
//! the password appears neither in the process list nor in `--print-config`.

use quorate_node::{AuthConfig, DefaultUser};

/// RabbitMQ's default for both the name and the password.
const GUEST: &str = "guest";

/// Sets [`AuthConfig::default_user`] from the environment of this process, and logs the risks of that user.
pub(crate) fn apply(auth: &mut AuthConfig) {
    auth.default_user = from_environment();
    let Some(user) = &auth.default_user else { return };

    if !auth.enabled {
        tracing::warn!("RABBITMQ_DEFAULT_PASS is set, but any password is accepted: set QUORATE_AUTH=true");
    } else if auth.admin_password_file.is_some() {
        tracing::warn!(
            "RABBITMQ_DEFAULT_USER, _PASS and _VHOST are ignored, because auth.admin_password_file is set"
        );
    } else if user.password == GUEST {
        tracing::warn!(
            "RABBITMQ_DEFAULT_PASS is \"guest\", so anybody who reaches this node can administer it: use this password only for tests"
        );
    }
}

pub(crate) fn from_environment() -> Option<DefaultUser> {
    from_variables(|name| std::env::var(name).ok())
}

/// Unlike in RabbitMQ, the password has no default. An empty variable counts as missing, because Compose sets one for `${UNSET}`.
fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<DefaultUser> {
    let read = |name: &str| variable(name).filter(|value| !value.is_empty());

    Some(DefaultUser {
        name: read("RABBITMQ_DEFAULT_USER").unwrap_or_else(|| GUEST.to_owned()),
        password: read("RABBITMQ_DEFAULT_PASS")?,
        virtual_host: read("RABBITMQ_DEFAULT_VHOST").unwrap_or_else(|| "/".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_only(set: &str, value: &str) -> Option<DefaultUser> {
        from_variables(|name| (name == set).then(|| value.to_owned()))
    }

    #[test]
    fn only_the_password_has_no_default() {
        let user = with_only("RABBITMQ_DEFAULT_PASS", "secret").unwrap();
        assert_eq!((user.name.as_str(), user.virtual_host.as_str()), ("guest", "/"));
        assert!(!format!("{user:?}").contains("secret"));

        assert_eq!(with_only("RABBITMQ_DEFAULT_USER", "app"), None);
        assert_eq!(with_only("RABBITMQ_DEFAULT_PASS", ""), None);
    }
}
