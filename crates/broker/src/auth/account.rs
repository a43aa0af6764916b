//! Evaluates the permissions of one login.
//!
//! A *grant* gives permissions for the topics and queues whose names match a pattern. A *topic permission* then restricts the
//! routing keys that the user may use in one topic.

use super::caller::Requirement;
use super::expressions::Expressions;
use super::name_matcher::NameMatcher;
use super::tags;
use super::variables::Variables;
use quorate_amqp::topology::{is_stream_reader, stream_name};
use quorate_machine::{Grant, RoleRecord, TopicPermission, UserRecord, delayed_topic};
use quorate_types::mqtt::{self, ClientId};
use quorate_types::{NAME_BYTES_MAX, NamePattern, NamespaceName, Permission};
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
            Requirement::OnRoutingKey(permission, namespace, topic, routing_key) => {
                let variables = self.variables(namespace);
                self.accepts(permission, namespace, topic, |regex| {
                    self.expressions.matches(regex, variables, routing_key)
                })
            }
            Requirement::AllRoutingKeys(permission, namespace, topic) => {
                self.has_all_routing_keys(permission, namespace, topic)
            }
            Requirement::Unrestricted(namespace) => self.is_unrestricted(namespace),
            _ => {
                let is_tagged =
                    |user: &Arc<UserRecord>| tags::permit(&user.tags, required, |need| self.is_granted(need));

                (self.is_granted(required) || self.user.as_ref().is_some_and(is_tagged))
                    && !self.would_bypass(required)
            }
        }
    }

    /// The grants of the roles and of the user. Their variables are replaced, except for `{vhost}` in a grant for all namespaces.
    pub(super) fn grants(&self) -> Vec<Grant> {
        if self.is_admin {
            return vec![unlimited_grant()];
        }

        let mut grants: Vec<Grant> = self.roles.iter().flat_map(|role| role.grants.clone()).collect();
        grants.extend(self.user.iter().flat_map(|user| tags::personal_grants(user)));

        for grant in &mut grants {
            let namespace = grant.namespace.as_ref().map(NamespaceName::as_str);
            grant.names = Variables { namespace, ..self.variables("") }.in_pattern(&grant.names);
        }
        grants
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
        let includes_any = |permissions: &[Permission], namespace| {
            permissions
                .iter()
                .any(|permission| grant.applies_in(*permission, namespace_or_default(namespace)))
        };
        let includes_name = |permissions: &[Permission], namespace, name| {
            includes_any(permissions, namespace)
                && covers(&grant.names, name, |name| self.matches(&grant.names, namespace, name))
        };

        match required {
            Requirement::OnName(permission, namespace, name) => includes_name(&[permission], namespace, name),
            Requirement::OneOfOnName(permissions, namespace, name) => {
                includes_name(permissions, namespace, name)
            }
            Requirement::AnyOnName(namespace, name) => includes_name(&Permission::ALL, namespace, name),
            Requirement::OnSomeName(permission, namespace) => {
                includes_any(&[permission], namespace) && !grant.names.matches_none()
            }
            Requirement::OnAllNames(permission, namespace) => {
                includes_any(&[permission], namespace) && grant.names.matches_all()
            }
            Requirement::AnyInNamespace(namespace) => includes_any(&Permission::ALL, namespace),
            Requirement::MessagingIn(namespace) => includes_any(&Permission::MESSAGING, namespace),
            Requirement::Global(permission) => grant.permits_everywhere(permission),
            Requirement::ChangePolicies(namespace) => {
                includes_any(&[Permission::Administer], namespace) && grant.names.matches_all()
            }
            Requirement::UseManagementApi => {
                grant.permissions.iter().any(|permission| permission.includes(Permission::Observe))
            }
            Requirement::Impersonate
            | Requirement::OnRoutingKey(..)
            | Requirement::AllRoutingKeys(..)
            | Requirement::Unrestricted(_) => false,
        }
    }

    fn matches(&self, pattern: &NamePattern, namespace: &str, name: &str) -> bool {
        let variables = self.variables(namespace);

        match pattern {
            NamePattern::Filter(filter) => {
                variables.in_filter(filter).is_some_and(|filter| filter.matches(name))
            }
            NamePattern::Regex(regex) => self.expressions.matches(regex, variables, name),
        }
    }

    fn variables<'a>(&'a self, namespace: &'a str) -> Variables<'a> {
        Variables {
            user: self.name,
            namespace: Some(namespace_or_default(namespace)),
            client_id: self.client_id,
        }
    }

    fn topic_permissions<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a TopicPermission> {
        let own = self.user.iter().flat_map(|user| &user.topic_permissions);
        let of_roles = self.roles.iter().flat_map(|role| &role.topic_permissions);

        own.chain(of_roles).filter(move |restriction| restriction.applies_in(namespace_or_default(namespace)))
    }

    /// Whether the topic has no topic permission, or one whose expression matches everything or passes the test.
    fn accepts(
        &self,
        permission: Permission,
        namespace: &str,
        topic: &str,
        test: impl Fn(&str) -> bool,
    ) -> bool {
        let mut expressions = self
            .topic_permissions(namespace)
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

    fn has_all_routing_keys(&self, permission: Permission, namespace: &str, topic: &str) -> bool {
        self.accepts(permission, namespace, topic, |_| false)
    }

    fn is_unrestricted(&self, namespace: &str) -> bool {
        self.topic_permissions(namespace).all(|restriction| {
            [Permission::Publish, Permission::Consume].into_iter().all(|permission| {
                self.has_all_routing_keys(permission, namespace, restriction.topic.as_str())
            })
        })
    }

    /// Whether an action that the grants permit would reach routing keys that a topic permission excludes.
    fn would_bypass(&self, required: Requirement<'_>) -> bool {
        let (namespace, name, is_change) = match required {
            // A policy can set an alternate or a dead-letter topic.
            Requirement::ChangePolicies(namespace) => return !self.is_unrestricted(namespace),
            Requirement::OnName(permission, namespace, name) => {
                (namespace, name, matches!(permission, Permission::Publish | Permission::Configure))
            }
            Requirement::OneOfOnName(_, namespace, name) | Requirement::AnyOnName(namespace, name) => {
                (namespace, name, false)
            }
            _ => return false,
        };

        self.topic_held_by(name).is_some_and(|topic| {
            !self.has_all_routing_keys(Permission::Consume, namespace, topic)
                || (is_change && !self.has_all_routing_keys(Permission::Publish, namespace, topic))
        })
    }

    /// The topic whose messages the broker keeps under this name, although the caller has not bound them.
    fn topic_held_by<'n>(&self, name: &'n str) -> Option<&'n str> {
        let is_own_session =
            || ClientId::of_queue(name).is_some_and(|id| Some(id.as_str()) == self.client_id);

        if mqtt::is_reserved_queue(name) && !is_own_session() {
            Some(mqtt::TOPIC)
        } else {
            delayed_topic(name)
        }
    }
}

/// The grant that permits everything. It describes the built-in admin role, and unrestricted callers.
pub(super) fn unlimited_grant() -> Grant {
    Grant { permissions: Permission::ALL.to_vec(), namespace: None, names: NamePattern::all() }
}

/// The names in one namespace for which a caller has any grant. It evaluates [`Requirement::AnyOnName`] for many names.
#[derive(Debug)]
pub enum VisibleNames {
    /// Every name is visible.
    All,
    /// The names that match one of these patterns are visible.
    Matching(Vec<NameMatcher>),
}

impl VisibleNames {
    pub(crate) fn new(mut grants: Vec<Grant>, namespace: &str) -> Self {
        let namespace = namespace_or_default(namespace);
        grants.retain(|grant| {
            Permission::ALL.into_iter().any(|permission| grant.applies_in(permission, namespace))
        });

        if grants.iter().any(|grant| grant.names.matches_all()) {
            return Self::All;
        }

        let variables = Variables { user: "", namespace: Some(namespace), client_id: None };
        Self::Matching(
            grants.iter().map(|grant| NameMatcher::new(variables.in_pattern(&grant.names))).collect(),
        )
    }

    /// Whether the caller may see this topic or queue.
    pub fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Matching(matchers) => {
                matchers.iter().any(|names| covers(names.pattern(), name, |name| names.matches(name)))
            }
        }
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

/// Maps an empty namespace name to `default`.
pub fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { NamespaceName::DEFAULT } else { namespace }
}
