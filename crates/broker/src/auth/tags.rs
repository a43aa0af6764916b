//! RabbitMQ's user tags, and the grants that they stand for (<https://www.rabbitmq.com/docs/management#permissions>).

use quorate_machine::{Grant, UserRecord};
use quorate_types::{NamePattern, Permission};
use std::collections::BTreeSet;

/// May administer the cluster. As in RabbitMQ, publishing and consuming still need permissions.
pub(crate) const ADMINISTRATOR: &str = "administrator";
/// May observe all namespaces.
pub(crate) const MONITORING: &str = "monitoring";
/// May observe the namespaces in which the user has grants of its own.
pub(crate) const MANAGEMENT: &str = "management";
/// Like [`MANAGEMENT`], and may change the policies of those namespaces.
pub(crate) const POLICYMAKER: &str = "policymaker";
/// May publish messages with the `user_id` of another user.
pub(crate) const IMPERSONATOR: &str = "impersonator";

/// A user's own grants, and the grants of the user's tags.
pub(crate) fn personal_grants(user: &UserRecord) -> Vec<Grant> {
    let has_tag = |wanted| user.tags.iter().any(|tag| tag == wanted);
    let grant =
        |permission, namespace| Grant { permissions: vec![permission], namespace, names: NamePattern::all() };

    let mut grants = Vec::new();
    if has_tag(ADMINISTRATOR) {
        grants.push(grant(Permission::Administer, None));
    } else if has_tag(MONITORING) {
        grants.push(grant(Permission::Observe, None));
    } else if has_tag(MANAGEMENT) || has_tag(POLICYMAKER) {
        let namespaces: BTreeSet<_> = user.grants.iter().filter_map(|own| own.namespace.clone()).collect();
        grants.extend(namespaces.into_iter().map(|namespace| grant(Permission::Observe, Some(namespace))));
    }

    grants.extend_from_slice(&user.grants);
    grants
}
