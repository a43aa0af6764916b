//! Evaluates the permissions of one login.
//!
//! A *grant* gives permissions for the topics and queues whose names match a pattern. A *topic permission* then restricts the
//! routing keys that the user may use in one topic.

use super::Caller;
use super::caller::Requirement;
use super::exclusions::allows_pattern;
use super::expressions::Expressions;
use super::name_matcher::NameMatcher;
use super::tags;
use super::variables::Variables;
use quorate_machine::{Grant, PermissionsChecksum, RoleRecord, TopicPermission, UserRecord, delayed_topic};
use quorate_topology::{is_stream_reader, stream_name};
use quorate_types::mqtt::{self, ClientId};
use quorate_types::{NAME_BYTES_MAX, NamePattern, Permission, VhostName};
use std::sync::Arc;

/// The records that apply to a login at one moment.
pub(super) struct Account<'a> {
    pub(super) name: &'a str,
    pub(super) client_id: Option<&'a str>,
    /// `None` if the user does not exist, or if its token names roles. Only those roles then apply.
    pub(super) user: Option<Arc<UserRecord>>,
    /// Whether one of the roles is the built-in admin role, which has no record.
    pub(super) is_admin: bool,
    pub(super) roles: Vec<Arc<RoleRecord>>,
    pub(super) expressions: &'a Expressions,
}

impl Account<'_> {
    pub(super) fn permits(&self, required: Requirement<'_>) -> bool {
        match required {
            Requirement::OnRoutingKey(permission, vhost, topic, routing_key) => {
                let variables = self.variables(vhost);
                self.accepts(permission, vhost, topic, |regex| {
                    self.expressions.matches(regex, variables, routing_key)
                })
            }
            Requirement::AllRoutingKeys(permission, vhost, topic) => {
                self.has_all_routing_keys(permission, vhost, topic)
            }
            Requirement::OnPattern(vhost, topic, pattern) => {
                let variables = self.variables(vhost);
                self.accepts(Permission::Consume, vhost, topic, |regex| {
                    allows_pattern(&variables.in_regex(regex), pattern, |text| {
                        self.expressions.matches(regex, variables, text)
                    })
                })
            }
            Requirement::Unrestricted(vhost) => self.is_unrestricted(vhost),
            _ => {
                let is_tagged = |user: &Arc<UserRecord>| tags::permit(user, required);

                (self.is_granted(required) || self.user.as_ref().is_some_and(is_tagged))
                    && !self.would_bypass(required)
            }
        }
    }

    /// The grants of the roles and of the user. Their variables are replaced, except for `{vhost}` in a grant for all virtual hosts.
    pub(super) fn grants(&self) -> Vec<Grant> {
        if self.is_admin {
            return vec![unlimited_grant()];
        }

        let mut grants: Vec<Grant> = self.roles.iter().flat_map(|role| role.grants.clone()).collect();
        grants.extend(self.user.iter().flat_map(|user| tags::personal_grants(user)));

        for grant in &mut grants {
            let vhost = grant.vhost.as_ref().map(VhostName::as_str);
            grant.names = Variables { vhost, ..self.variables("") }.in_pattern(&grant.names);
        }
        grants
    }

    /// Changes with the grants, and with the topic permissions in the virtual host. It is the same on every node.
    pub(super) fn checksum(&self, vhost: &str) -> PermissionsChecksum {
        let permissions = (self.name, self.grants(), Vec::from_iter(self.topic_permissions(vhost)));

        PermissionsChecksum(crc32c::crc32c(&serde_json::to_vec(&permissions).unwrap_or_default()))
    }

    /// Whether a grant meets the requirement, regardless of topic permissions.
    pub(super) fn is_granted(&self, required: Requirement<'_>) -> bool {
        if self.is_admin {
            return required != Requirement::Impersonate;
        }

        let required = required.widened();
        let any_meets = |grants: &[Grant]| grants.iter().any(|grant| self.meets(grant, required));

        self.roles.iter().any(|role| any_meets(&role.grants))
            || self
                .user
                .as_ref()
                .is_some_and(|user| any_meets(&user.grants) || any_meets(&tags::grants_of_tags(user)))
    }

    fn meets(&self, grant: &Grant, required: Requirement<'_>) -> bool {
        let includes_any = |permissions: &[Permission], vhost| {
            permissions.iter().any(|permission| grant.applies_in(*permission, vhost_or_default(vhost)))
        };
        let includes_name = |permissions: &[Permission], vhost, name| {
            includes_any(permissions, vhost)
                && covers(&grant.names, name, |name| self.matches(&grant.names, vhost, name))
        };

        match required {
            Requirement::OnName(permission, vhost, name) => includes_name(&[permission], vhost, name),
            Requirement::OneOfOnName(permissions, vhost, name) => includes_name(permissions, vhost, name),
            Requirement::AnyOnName(vhost, name) => includes_name(&Permission::ALL, vhost, name),
            Requirement::OnSomeName(permission, vhost) => {
                includes_any(&[permission], vhost) && !grant.names.matches_none()
            }
            Requirement::OnAllNames(permission, vhost) => {
                includes_any(&[permission], vhost) && grant.names.matches_all()
            }
            Requirement::Membership(vhost, queue) => includes_name(&[Permission::Consume], vhost, queue),
            Requirement::AnyInVhost(vhost) => includes_any(&Permission::ALL, vhost),
            Requirement::MessagingIn(vhost) => includes_any(&Permission::MESSAGING, vhost),
            Requirement::Global(permission) => grant.permits_everywhere(permission),
            Requirement::ChangePolicies(vhost) => {
                includes_any(&[Permission::Administer], vhost) && grant.names.matches_all()
            }
            Requirement::UseManagementApi => {
                grant.permissions.iter().any(|permission| permission.includes(Permission::Observe))
            }
            Requirement::Impersonate
            | Requirement::OnRoutingKey(..)
            | Requirement::OnPattern(..)
            | Requirement::AllRoutingKeys(..)
            | Requirement::Unrestricted(_) => false,
        }
    }

    fn matches(&self, pattern: &NamePattern, vhost: &str, name: &str) -> bool {
        let variables = self.variables(vhost);

        match pattern {
            NamePattern::Filter(filter) => {
                variables.in_filter(filter).is_some_and(|filter| filter.matches(name))
            }
            NamePattern::Regex(regex) => self.expressions.matches(regex, variables, name),
        }
    }

    fn variables<'a>(&'a self, vhost: &'a str) -> Variables<'a> {
        Variables { user: self.name, vhost: Some(vhost_or_default(vhost)), client_id: self.client_id }
    }

    fn topic_permissions<'a>(&'a self, vhost: &'a str) -> impl Iterator<Item = &'a TopicPermission> {
        let own = self.user.iter().flat_map(|user| &user.topic_permissions);
        let of_roles = self.roles.iter().flat_map(|role| &role.topic_permissions);

        own.chain(of_roles).filter(move |restriction| restriction.applies_in(vhost_or_default(vhost)))
    }

    /// Whether the topic has no topic permission, or one whose expression matches everything or passes the test.
    fn accepts(&self, permission: Permission, vhost: &str, topic: &str, test: impl Fn(&str) -> bool) -> bool {
        let mut expressions = self
            .topic_permissions(vhost)
            .filter(|restriction| restriction.topic.as_str() == topic)
            .map(
                |restriction| {
                    if permission == Permission::Publish { &restriction.write } else { &restriction.read }
                },
            )
            .peekable();

        expressions.peek().is_none()
            || expressions.any(|regex| NamePattern::is_match_all(regex) || test(regex))
    }

    fn has_all_routing_keys(&self, permission: Permission, vhost: &str, topic: &str) -> bool {
        self.accepts(permission, vhost, topic, |_| false)
    }

    fn is_unrestricted(&self, vhost: &str) -> bool {
        self.topic_permissions(vhost).all(|restriction| {
            [Permission::Publish, Permission::Consume]
                .into_iter()
                .all(|permission| self.has_all_routing_keys(permission, vhost, restriction.topic.as_str()))
        })
    }

    /// Whether an action that the grants permit would reach routing keys that a topic permission excludes.
    fn would_bypass(&self, required: Requirement<'_>) -> bool {
        let (vhost, name, is_change) = match required {
            // A policy can set an alternate or a dead-letter topic.
            Requirement::ChangePolicies(vhost) => return !self.is_unrestricted(vhost),
            Requirement::OnName(permission, vhost, name) => {
                (vhost, name, matches!(permission, Permission::Publish | Permission::Configure))
            }
            Requirement::OneOfOnName(_, vhost, name) | Requirement::AnyOnName(vhost, name) => {
                (vhost, name, false)
            }
            Requirement::OnSomeName(..)
            | Requirement::AnyInVhost(_)
            | Requirement::MessagingIn(_)
            | Requirement::OnAllNames(..)
            | Requirement::Global(_)
            | Requirement::Impersonate
            | Requirement::UseManagementApi
            | Requirement::Membership(..)
            | Requirement::OnRoutingKey(..)
            | Requirement::OnPattern(..)
            | Requirement::AllRoutingKeys(..)
            | Requirement::Unrestricted(_) => return false,
        };

        self.topic_held_by(name).is_some_and(|topic| {
            !self.has_all_routing_keys(Permission::Consume, vhost, topic)
                || (is_change && !self.has_all_routing_keys(Permission::Publish, vhost, topic))
        })
    }

    /// The topic whose messages the broker keeps under this name, although the caller has not bound them.
    fn topic_held_by<'n>(&self, name: &'n str) -> Option<&'n str> {
        let is_own_session =
            || ClientId::of_queue(name).is_some_and(|id| Some(id.as_str()) == self.client_id);

        if name == quorate_machine::RETAINED_TOPIC || (mqtt::is_reserved_queue(name) && !is_own_session()) {
            Some(mqtt::TOPIC)
        } else {
            delayed_topic(name)
        }
    }
}

/// The grant that permits everything. It describes the built-in admin role, and unrestricted callers.
pub(super) fn unlimited_grant() -> Grant {
    Grant { permissions: Permission::ALL.to_vec(), vhost: None, names: NamePattern::all() }
}

/// The names in one virtual host for which a caller has any grant. It evaluates [`Requirement::AnyOnName`] for many names.
#[derive(Debug)]
pub struct VisibleNames {
    /// `None` if the grants cover every name.
    matchers: Option<Vec<NameMatcher>>,
    /// Topic permissions confine the caller, so it may not see the queues of MQTT clients.
    hides_devices: bool,
}

impl VisibleNames {
    /// `grants` must include the caller's grants for this virtual host.
    pub fn new(caller: &Caller, mut grants: Vec<Grant>, vhost: &str) -> Self {
        let vhost = vhost_or_default(vhost);
        grants.retain(|grant| {
            Permission::ALL.into_iter().any(|permission| grant.applies_in(permission, vhost))
        });

        let variables = Variables { user: "", vhost: Some(vhost), client_id: None };
        let matchers = grants.iter().map(|grant| NameMatcher::new(variables.in_pattern(&grant.names)));

        Self {
            matchers: grants.iter().all(|grant| !grant.names.matches_all()).then(|| matchers.collect()),
            hides_devices: !caller.may(Requirement::AllRoutingKeys(Permission::Consume, vhost, mqtt::TOPIC)),
        }
    }

    /// Whether the grants cover every name.
    pub fn has_all_grants(&self) -> bool {
        self.matchers.is_none()
    }

    /// Whether the caller may see this topic or queue.
    pub fn contains(&self, name: &str) -> bool {
        let is_granted = self.matchers.as_ref().is_none_or(|all| {
            all.iter().any(|names| covers(names.pattern(), name, |name| names.matches(name)))
        });

        is_granted && !(self.hides_devices && mqtt::is_reserved_queue(name))
    }
}

/// Whether the names of a grant include the topic or queue `name`. `matches` tests the pattern.
fn covers(names: &NamePattern, name: &str, matches: impl Fn(&str) -> bool) -> bool {
    // The name may be megabytes long. Such a call is refused as invalid if it passes the permission check.
    let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];

    // The name of a reader does not say which stream its messages come from.
    names.matches_all()
        || (!is_stream_reader(name) && matches(stream_name(name).or(delayed_topic(name)).unwrap_or(name)))
}

/// Maps an empty virtual host name to `/`.
pub fn vhost_or_default(vhost: &str) -> &str {
    if vhost.is_empty() { VhostName::DEFAULT } else { vhost }
}
