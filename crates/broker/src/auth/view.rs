//! A node's in-memory copy of the users and roles, and the evaluation of their grants. A *grant* gives a role
//! permissions for the names that match a pattern, in one namespace or in all.

use super::caller::Requirement;
use super::name_matcher::NameMatcher;
use super::tags::personal_grants;
use quorate_amqp::topology::{is_stream_reader, stream_name};
use quorate_machine::delayed_topic;
use quorate_machine::{Grant, PasswordHash, System};
use quorate_types::{NAME_BYTES_MAX, NamePattern, Permission, RoleName};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user's password, roles, tags and personal grants.
#[derive(Debug, Default)]
pub(super) struct User {
    pub(super) password: Option<PasswordHash>,
    pub(super) password_epoch: u64,
    pub(super) roles: Arc<[String]>,
    pub(super) tags: Vec<String>,
    grants: Vec<CompiledGrant>,
}

impl User {
    /// Returns whether a personal grant meets the requirement.
    pub(super) fn permits(&self, required: Requirement<'_>) -> bool {
        self.grants.iter().any(|grant| required.widened().is_met_by(grant))
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = Grant> {
        self.grants.iter().map(|compiled| compiled.grant.clone())
    }
}

/// All users and roles, as of one log entry of group 0.
#[derive(Debug, Default)]
pub(crate) struct AccessView {
    pub(super) users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<CompiledGrant>>,
}

/// A grant, and the matcher for its names.
#[derive(Debug)]
struct CompiledGrant {
    grant: Grant,
    names: NameMatcher,
}

fn compile(grants: Vec<Grant>) -> Vec<CompiledGrant> {
    grants
        .into_iter()
        .map(|grant| CompiledGrant { names: NameMatcher::new(grant.names.clone()), grant })
        .collect()
}

impl AccessView {
    pub(crate) fn from_system(system: &System) -> Self {
        let users = system.users().into_iter().map(|user| {
            let roles = user.roles.iter().map(ToString::to_string).collect();
            let grants = compile(personal_grants(&user));

            (
                user.name.to_string(),
                User {
                    password: user.password,
                    password_epoch: user.password_epoch,
                    roles,
                    tags: user.tags,
                    grants,
                },
            )
        });
        let roles = system.roles().into_iter().map(|role| (role.name.to_string(), compile(role.grants)));
        Self { users: users.collect(), roles: roles.collect() }
    }

    pub(crate) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// Returns whether one of `roles` has a grant that meets the requirement. The built-in admin role meets all that a
    /// grant can meet.
    pub(super) fn permits(&self, roles: &[String], required: Requirement<'_>) -> bool {
        let required = required.widened();

        roles.iter().any(|role| {
            let grants = || self.roles.get(role).into_iter().flatten();
            (role == RoleName::ADMIN && required != Requirement::Impersonate)
                || grants().any(|grant| required.is_met_by(grant))
        })
    }

    /// The grants of all `roles`. The built-in admin role makes all other grants redundant.
    pub(super) fn grants(&self, roles: &[String]) -> Vec<Grant> {
        if roles.iter().any(|role| role == RoleName::ADMIN) {
            return vec![unlimited_grant()];
        }

        let grants = roles.iter().filter_map(|role| self.roles.get(role)).flatten();
        grants.map(|compiled| compiled.grant.clone()).collect()
    }
}

/// The grant that permits everything. It describes the built-in admin role, and unrestricted callers.
pub(super) fn unlimited_grant() -> Grant {
    Grant { permissions: Permission::ALL.to_vec(), namespace: None, names: NamePattern::all() }
}

/// The names in one namespace for which a caller has any permission. It evaluates [`Requirement::AnyOnName`] for many
/// names.
#[derive(Debug)]
pub enum VisibleNames {
    /// Every name is visible.
    All,
    /// The names that match one of these patterns are visible.
    Matching(Vec<NameMatcher>),
}

impl VisibleNames {
    pub(crate) fn new(grants: Vec<Grant>, namespace: &str) -> Self {
        let mut grants = compile(grants);
        grants.retain(|grant| Requirement::AnyInNamespace(namespace).is_met_by(grant));

        if grants.iter().any(|grant| grant.names.pattern().matches_all()) {
            return Self::All;
        }
        Self::Matching(grants.into_iter().map(|grant| grant.names).collect())
    }

    /// Whether the caller may see this topic or queue.
    pub fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Matching(matchers) => matchers.iter().any(|names| covers(names, name)),
        }
    }
}

impl Requirement<'_> {
    fn is_met_by(self, CompiledGrant { grant, names }: &CompiledGrant) -> bool {
        let includes_any = |permissions: &[Permission], namespace| {
            permissions
                .iter()
                .any(|permission| grant.applies_in(*permission, namespace_or_default(namespace)))
        };

        match self {
            Self::OnName(permission, namespace, name) => {
                includes_any(&[permission], namespace) && covers(names, name)
            }
            Self::OneOfOnName(permissions, namespace, name) => {
                includes_any(permissions, namespace) && covers(names, name)
            }
            Self::AnyOnName(namespace, name) => {
                includes_any(&Permission::ALL, namespace) && covers(names, name)
            }
            Self::OnSomeName(permission, namespace) => {
                includes_any(&[permission], namespace) && !grant.names.matches_none()
            }
            Self::OnAllNames(permission, namespace) => {
                includes_any(&[permission], namespace) && grant.names.matches_all()
            }
            Self::AnyInNamespace(namespace) => includes_any(&Permission::ALL, namespace),
            Self::MessagingIn(namespace) => includes_any(&Permission::MESSAGING, namespace),
            Self::Global(permission) => grant.permits_everywhere(permission),
            Self::Impersonate => false,
            Self::ChangePolicies(namespace) => {
                includes_any(&[Permission::Administer], namespace) && grant.names.matches_all()
            }
            Self::UseManagementApi => {
                grant.permissions.iter().any(|permission| permission.includes(Permission::Observe))
            }
        }
    }
}

/// Whether the names of a grant include the topic or queue `name`.
fn covers(names: &NameMatcher, name: &str) -> bool {
    // The name may be megabytes long. Such a call is refused as invalid if it passes the permission check.
    let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];

    // The name of a reader does not say which stream its messages come from.
    if is_stream_reader(name) {
        return names.pattern().matches_all();
    }
    names.matches(stream_name(name).or(delayed_topic(name)).unwrap_or(name))
}

/// Maps an empty namespace name to `default`.
pub fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { quorate_types::NamespaceName::DEFAULT } else { namespace }
}

#[cfg(test)]
impl AccessView {
    /// A user `name` with the role of the same name, which has these grants.
    pub(super) fn with_user(name: &str, password: Option<PasswordHash>, grants: Vec<Grant>) -> Self {
        let roles = [name.to_owned()].into();
        Self {
            users: BTreeMap::from([(name.to_owned(), User { password, roles, ..User::default() })]),
            roles: BTreeMap::from([(name.to_owned(), compile(grants))]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Filter, NamespaceName};

    fn grant(permission: Permission, namespace: Option<&str>, names: &str) -> Grant {
        Grant {
            permissions: vec![permission],
            namespace: namespace.map(|n| NamespaceName::parse(n).unwrap()),
            names: NamePattern::Filter(Filter::parse(names).unwrap()),
        }
    }

    #[test]
    fn name_of_a_stream_decides_for_its_topic() {
        let grants = ["amq.#", "mine"].map(|names| grant(Permission::Consume, None, names));
        let view = AccessView::with_user("clerk", None, grants.to_vec());
        let may_read =
            |name| view.permits(&["clerk".to_owned()], Requirement::OnName(Permission::Consume, "", name));

        assert!(may_read("amq.stream.mine"));
        assert!(!may_read("amq.stream.secret"));
        assert!(!may_read("amq.stream-reader.x"));
    }

    #[test]
    fn grant_permits_only_matching_requests() {
        use Permission::{Administer, Configure, Publish};
        let grants = vec![grant(Publish, Some("default"), "orders.#"), grant(Configure, None, "#")];
        let view = AccessView::with_user("clerk", None, grants);
        let may = |required| view.permits(&["clerk".to_owned()], required);
        assert!(may(Requirement::OnName(Publish, "", "orders.eu")));
        assert!(may(Requirement::OnName(Publish, "default", "orders")));
        assert!(!may(Requirement::OnName(Publish, "default", "bills")));
        assert!(!may(Requirement::OnName(Publish, "shop", "orders.eu")));
        assert!(may(Requirement::OnName(Configure, "shop", "bills")));
        assert!(may(Requirement::OnSomeName(Publish, "")) && !may(Requirement::OnSomeName(Publish, "shop")));
        assert!(may(Requirement::AnyOnName("shop", "bills")) && may(Requirement::AnyInNamespace("shop")));
        assert!(
            may(Requirement::OnAllNames(Configure, "shop"))
                && !may(Requirement::OnAllNames(Publish, "default"))
        );
        assert!(!may(Requirement::Global(Administer)) && may(Requirement::Global(Configure)));
        assert!(!view.permits(&["other".to_owned()], Requirement::AnyInNamespace("shop")));
        assert!(view.permits(&["admin".to_owned()], Requirement::Global(Administer)));
    }

    #[test]
    fn regular_expression_decides_for_names_and_for_the_namespace() {
        use Permission::{Configure, Consume, Publish};
        let regex = |permission, regex: &str| Grant {
            names: NamePattern::Regex(regex.to_owned()),
            ..grant(permission, Some("shop"), "#")
        };
        let grants = vec![regex(Publish, r"^(?!amq\.)"), regex(Consume, ".*"), regex(Configure, "")];
        let view = AccessView::with_user("clerk", None, grants);
        let may = |required| view.permits(&["clerk".to_owned()], required);

        assert!(may(Requirement::OnName(Publish, "shop", "orders")));
        assert!(!may(Requirement::OnName(Publish, "shop", "amq.topic")));
        assert!(!may(Requirement::OnName(Publish, "bank", "orders")));
        assert!(!may(Requirement::OnAllNames(Publish, "shop")));
        assert!(may(Requirement::OnAllNames(Consume, "shop")));
        assert!(!may(Requirement::OnName(Configure, "shop", "orders")));
        assert!(!may(Requirement::OnSomeName(Configure, "shop")));
    }

    #[test]
    fn default_exchange_is_read_and_changed_only_with_the_permission_for_all_names() {
        use Permission::{Configure, Consume, Publish};
        let may = |names, permission| {
            let view = AccessView::with_user("clerk", None, vec![grant(permission, None, names)]);
            view.permits(&["clerk".to_owned()], Requirement::OnName(permission, "shop", "amq.default"))
        };

        assert!(may("amq.#", Publish));
        assert!(!may("amq.#", Consume) && may("#", Consume));
        assert!(!may("amq.#", Configure) && may("#", Configure));
    }

    #[test]
    fn visible_names_agree_with_the_permission_check() {
        let grants = vec![
            grant(Permission::Publish, Some("default"), "orders.#"),
            grant(Permission::Consume, None, "bills"),
            grant(Permission::Configure, Some("shop"), "#"),
        ];
        let view = AccessView::with_user("clerk", None, grants);
        for role in ["clerk", "admin", "unknown"] {
            let roles = [role.to_owned()];
            for namespace in ["", "shop", "other"] {
                let visible = VisibleNames::new(view.grants(&roles), namespace);
                for name in ["orders.eu", "bills", "salaries"] {
                    let is_permitted = view.permits(&roles, Requirement::AnyOnName(namespace, name));
                    assert_eq!(visible.contains(name), is_permitted, "{role} {namespace} {name}");
                }
            }
        }
    }

    #[test]
    fn huge_name_is_matched_by_its_start() {
        let view = AccessView::with_user("clerk", None, vec![grant(Permission::Publish, None, "#.eu"); 100]);
        let (huge, longest) = ("a.".repeat(2 << 20) + "eu", "a".repeat(NAME_BYTES_MAX - 3) + ".eu");
        let may = |required| view.permits(&["clerk".to_owned()], required);
        assert!(!may(Requirement::OnName(Permission::Publish, "", &huge)));
        assert!(!may(Requirement::AnyOnName("", &huge)));
        assert!(may(Requirement::OnName(Permission::Publish, "", &longest)));
    }
}
