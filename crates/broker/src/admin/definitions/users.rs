//! Users and their permissions in RabbitMQ's JSON form. The three patterns of a permission are three grants of the user's own.

use super::fields::Fields;
use quorate_auth::{Digest, NameMatcher, Passwords, RabbitMqHash};
use quorate_machine::{Grant, PasswordHash, TopicPermission, TopicPermissionChange, UserChange, UserRecord};
use quorate_types::{NamePattern, Permission, Refusal, VhostName};
use serde_json::{Value as Json, json};

/// RabbitMQ's name for each permission.
const PATTERN_FIELDS: [(&str, Permission); 3] =
    [("configure", Permission::Configure), ("write", Permission::Publish), ("read", Permission::Consume)];

/// Describes a user with its password hash, which only an administrator may see.
pub fn user_json(user: &UserRecord) -> Json {
    let hash = RabbitMqHash::from_stored(user.password.as_ref());
    json!({
        "name": user.name,
        "password_hash": hash.base64,
        "hashing_algorithm": hash.algorithm,
        "tags": user.tags,
        "roles": user.roles,
        "limits": {},
    })
}

/// Describes the permissions of a user in each virtual host.
pub fn permissions_json(user: &UserRecord) -> Vec<Json> {
    let mut permissions = Vec::new();

    for grants in user.grants.chunk_by(|a, b| a.vhost == b.vhost) {
        let Some(vhost) = &grants[0].vhost else { continue };
        let mut json = json!({ "user": user.name, "vhost": vhost.as_str() });

        for (field, permission) in PATTERN_FIELDS {
            json[field] = match grants.iter().find(|grant| grant.permissions.contains(&permission)) {
                Some(Grant { names: NamePattern::Regex(regex), .. }) => regex.as_str().into(),
                _ => "".into(),
            };
        }
        permissions.push(json);
    }

    permissions
}

/// Reads the patterns for [`add_permissions`].
pub fn parse_patterns(fields: Fields<'_>) -> Result<[&str; 3], Refusal> {
    let [configure, write, read] = PATTERN_FIELDS.map(|(field, _)| fields.text(field));

    Ok([configure?, write?, read?])
}

/// Adds the patterns for configure, write and read in one virtual host to a change, in place of the previous ones.
pub fn add_permissions(
    change: &mut UserChange,
    vhost: &VhostName,
    patterns: [&str; 3],
) -> Result<(), Refusal> {
    let mut grants = Vec::new();
    for ((_, permission), regex) in PATTERN_FIELDS.into_iter().zip(patterns) {
        NameMatcher::check_regex(regex)?;

        let names = NamePattern::Regex(regex.to_owned());
        grants.push(Grant { permissions: vec![permission], vhost: Some(vhost.clone()), names });
    }

    change.revoked.insert(vhost.clone());
    change.granted.retain(|grant| grant.vhost.as_ref() != Some(vhost));
    change.granted.extend(grants);

    Ok(())
}

/// Describes the topic permissions of a user.
pub fn topic_permissions_json(user: &UserRecord) -> Vec<Json> {
    let describe = |TopicPermission { vhost, topic, write, read }: &TopicPermission| {
        let virtual_host = vhost.as_ref()?.as_str();
        Some(
            json!({ "user": user.name, "vhost": virtual_host, "exchange": topic, "write": write, "read": read }),
        )
    };

    user.topic_permissions.iter().filter_map(describe).collect()
}

/// Adds a topic permission to a change, in place of the previous one for its exchange.
pub fn add_topic_permission(
    change: &mut UserChange,
    vhost: &VhostName,
    fields: Fields<'_>,
) -> Result<(), Refusal> {
    let permission = topic_permission(
        Some(vhost.clone()),
        fields.text("exchange")?,
        fields.text("write")?,
        fields.text("read")?,
    )?;
    change.topic_permissions.push(TopicPermissionChange::Set(permission));

    Ok(())
}

/// Validates a topic permission.
pub(crate) fn topic_permission(
    vhost: Option<VhostName>,
    topic: &str,
    write: &str,
    read: &str,
) -> Result<TopicPermission, Refusal> {
    NameMatcher::check_regex(write)?;
    NameMatcher::check_regex(read)?;

    Ok(TopicPermission {
        vhost,
        topic: quorate_wire::topic(topic)?,
        write: write.to_owned(),
        read: read.to_owned(),
    })
}

/// Parses the password and the tags of a user. A missing field changes nothing.
pub(crate) async fn parse_user(
    fields: Fields<'_>,
    current: Option<&PasswordHash>,
    default_digest: Digest,
    passwords: &Passwords,
) -> Result<UserChange, Refusal> {
    let password = match (fields.optional_text("password")?, fields.optional_text("password_hash")?) {
        (None, None) => None,
        (Some(""), None) => Some(None),
        (None | Some(""), Some(hash)) => Some(parse_hash(hash, fields, default_digest)?.to_stored()?),
        (Some(password), None | Some("")) => {
            Some(Some(passwords.hash_imported_password(password, current).await?))
        }
        (Some(_), Some(_)) => return Err(Refusal::invalid("give only one of password and password_hash")),
    };

    Ok(UserChange { password, tags: fields.words("tags")?, ..UserChange::default() })
}

/// Why no password could match the hash of a user. RabbitMQ stores such a hash.
pub(super) fn problem_with_hash(fields: Fields<'_>, default_digest: Digest) -> Option<Refusal> {
    let hash = parse_hash(fields.label("password_hash"), fields, default_digest).ok()?;

    hash.to_stored().err().filter(|_| hash.is_base64())
}

fn parse_hash<'a>(
    base64: &str,
    fields: Fields<'a>,
    default_digest: Digest,
) -> Result<RabbitMqHash<'a>, Refusal> {
    let algorithm =
        fields.optional_text("hashing_algorithm")?.filter(|name| !matches!(*name, "" | "undefined"));

    Ok(RabbitMqHash { algorithm: algorithm.unwrap_or(default_digest.algorithm()), base64: base64.to_owned() })
}
