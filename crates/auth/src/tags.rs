//! RabbitMQ's user tags, and the grants that they stand for (<https://www.rabbitmq.com/docs/management#permissions>).

use super::caller::{Caller, Requirement};
use super::vhost_or_default;
use quorate_machine::{Grant, UserRecord};
use quorate_types::{NamePattern, Permission, RoleName};
use std::collections::BTreeSet;

/// May administer the cluster. As in RabbitMQ, publishing and consuming still need permissions.
pub const ADMINISTRATOR: &str = "administrator";
/// May observe all virtual hosts.
const MONITORING: &str = "monitoring";
/// May observe the virtual hosts in which the user has grants of its own.
pub(super) const MANAGEMENT: &str = "management";
/// Like [`MANAGEMENT`], and may change the policies of those virtual hosts.
pub(super) const POLICYMAKER: &str = "policymaker";
/// May publish messages with the `user_id` of another user.
pub(super) const IMPERSONATOR: &str = "impersonator";

/// The tags that grant something. A user can also have others.
pub const KNOWN: [&str; 5] = [ADMINISTRATOR, MONITORING, MANAGEMENT, POLICYMAKER, IMPERSONATOR];

/// Whether a tag lets its user use the management API and the dashboard.
pub fn opens_management(tag: &str) -> bool {
    [ADMINISTRATOR, MONITORING, MANAGEMENT, POLICYMAKER].contains(&tag)
}

/// A user's own grants, and the grants of the user's tags.
pub fn personal_grants(user: &UserRecord) -> Vec<Grant> {
    let mut grants = grants_of_tags(user);
    grants.extend_from_slice(&user.grants);
    grants
}

pub(super) fn grants_of_tags(user: &UserRecord) -> Vec<Grant> {
    let has_tag = |wanted| user.tags.iter().any(|tag| tag == wanted);
    let grant = |permission, vhost| Grant { permissions: vec![permission], vhost, names: NamePattern::all() };

    let mut grants = Vec::new();
    if has_tag(ADMINISTRATOR) {
        grants.push(grant(Permission::Administer, None));
    } else if has_tag(MONITORING) {
        grants.push(grant(Permission::Observe, None));
    } else if has_tag(MANAGEMENT) || has_tag(POLICYMAKER) {
        let vhosts: BTreeSet<_> = user.grants.iter().filter_map(|own| own.vhost.clone()).collect();
        grants.extend(vhosts.into_iter().map(|vhost| grant(Permission::Observe, Some(vhost))));
    }

    grants
}

/// Whether a tag meets a requirement that no grant stands for.
pub(super) fn permit(user: &UserRecord, required: Requirement<'_>) -> bool {
    let has_tag = |wanted| user.tags.iter().any(|tag| tag == wanted);

    match required {
        Requirement::Impersonate => has_tag(IMPERSONATOR),
        Requirement::ChangePolicies(vhost) => {
            let applies = |grant: &Grant| {
                Permission::MESSAGING
                    .iter()
                    .any(|permission| grant.applies_in(*permission, vhost_or_default(vhost)))
            };
            has_tag(POLICYMAKER) && user.grants.iter().any(applies)
        }
        Requirement::UseManagementApi => has_tag(MANAGEMENT) || has_tag(POLICYMAKER),
        _ => false,
    }
}

/// Whether the tags include `administrator`.
pub fn is_administrator(tags: &[String]) -> bool {
    tags.iter().any(|tag| tag == ADMINISTRATOR)
}

/// The tags that RabbitMQ's tools see for a stored user. The built-in admin role is shown as a tag.
pub fn shown_tags(user: &UserRecord) -> Vec<String> {
    let mut tags = user.tags.clone();
    if !is_administrator(&tags) && user.roles.iter().any(is_admin_role) {
        tags.push(ADMINISTRATOR.to_owned());
    }
    tags
}

/// The reverse of [`shown_tags`], for a tool that sends back what it has read. A stored tag would outlive the role.
pub fn stored_tags(user: &UserRecord, mut shown: Vec<String>) -> Vec<String> {
    if shown_tags(user) != user.tags {
        shown.retain(|tag| tag != ADMINISTRATOR);
    }
    shown
}

/// The new roles of a user, if RabbitMQ's tools take away the [tag](shown_tags) that stands for the admin role.
pub fn roles_after_demotion(user: &UserRecord, tags: &[String]) -> Option<Vec<RoleName>> {
    let others = Vec::from_iter(user.roles.iter().filter(|role| !is_admin_role(role)).cloned());

    (others != user.roles && !is_administrator(tags)).then_some(others)
}

fn is_admin_role(role: &RoleName) -> bool {
    role.as_str() == RoleName::ADMIN
}

impl Caller {
    /// The caller's tags. A user whose permissions come from roles gets the tag that is closest to them.
    pub fn shown_tags(&self) -> Vec<String> {
        let tags = self.tags();
        if !tags.is_empty() {
            return tags;
        }

        let closest = if self.may(Requirement::Global(Permission::Administer)) {
            ADMINISTRATOR
        } else if self.may(Requirement::Global(Permission::Observe)) {
            MONITORING
        } else {
            MANAGEMENT
        };
        vec![closest.to_owned()]
    }

    /// Whether the caller receives all permissions in a virtual host that it creates, as RabbitMQ's administrators do.
    pub fn owns_new_virtual_hosts(&self) -> bool {
        is_administrator(&self.tags())
    }
}
