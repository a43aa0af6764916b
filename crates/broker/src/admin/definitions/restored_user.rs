//! Decides what a restore changes about a user that exists: it adds missing permissions, and overwrites nothing.

use super::fields::Fields;
use super::identity::Object;
use super::steps::Report;
use super::users::{permissions_json, topic_permissions_json};
use quorate_machine::{TopicPermission, TopicPermissionChange, UserChange, UserRecord};
use quorate_types::VhostName;
use serde_json::Value as Json;

/// Why a restore leaves an object as it is.
pub(super) const KEPT: &str = "it already exists with other settings, and a restore overwrites nothing";
const HAS_PERMISSIONS: &str = "the user already has other permissions here, and a restore overwrites nothing";

/// Returns the part of `saved` that a restore applies to `user`, and reports the rest as skipped.
pub(super) fn plan_restore(user: &UserRecord, saved: &UserChange, report: &mut Report) -> UserChange {
    let missing = missing_permissions(user, saved);
    let restored = user.with(&missing);
    let in_backup = UserRecord::new(user.name.clone(), None, Vec::new()).with(saved);

    report_left_out("permissions", &permissions_json(&in_backup), &permissions_json(&restored), report);
    report_left_out(
        "topic_permissions",
        &topic_permissions_json(&in_backup),
        &topic_permissions_json(&restored),
        report,
    );

    // Only an entry in the list of users sets the tags. A role or permission that the backup lacks is a difference too.
    let is_listed = saved.tags.is_some();
    if is_listed && (restored.with(saved) != restored || sizes(&in_backup) != sizes(&restored)) {
        report.skip(Object::new("user", "", &user.name), KEPT);
    }

    missing
}

/// The saved permissions for the virtual hosts in which the user has none.
///
/// A topic permission restricts the permission for its virtual host. So it returns with that permission, and is never added to an
/// existing one.
fn missing_permissions(user: &UserRecord, saved: &UserChange) -> UserChange {
    let has_permission =
        |vhost: Option<&VhostName>| user.grants.iter().any(|grant| grant.vhost.as_ref() == vhost);
    let has_topic_permission = |new: &TopicPermission| {
        user.topic_permissions.iter().any(|old| old.vhost == new.vhost && old.topic == new.topic)
    };

    let mut missing = UserChange {
        // There is nothing to revoke, but a retry of the change must not add the grants twice.
        revoked: saved.revoked.clone(),
        granted: saved.granted.clone(),
        topic_permissions: saved.topic_permissions.clone(),
        ..UserChange::default()
    };

    missing.revoked.retain(|vhost| !has_permission(Some(vhost)));
    missing.granted.retain(|grant| !has_permission(grant.vhost.as_ref()));
    missing.topic_permissions.retain(|change| match change {
        TopicPermissionChange::Set(new) => !has_permission(new.vhost.as_ref()) && !has_topic_permission(new),
        TopicPermissionChange::Remove { .. } => false,
    });
    missing
}

fn report_left_out(list: &str, saved: &[Json], restored: &[Json], report: &mut Report) {
    for permission in saved.iter().filter(|permission| !restored.contains(permission)) {
        report.skip(Object::of(list, "", Fields(permission)), HAS_PERMISSIONS);
    }
}

fn sizes(user: &UserRecord) -> [usize; 3] {
    [user.roles.len(), user.grants.len(), user.topic_permissions.len()]
}
