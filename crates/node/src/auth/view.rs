//! A node's in-memory copy of the users and roles, and the evaluation of their grants. A *grant* gives a role
//! permissions for the names that match a filter, in one namespace or in all.

use super::caller::{NAME_BYTES_MAX, Requirement};
use quorate_machine::{Grant, PasswordHash, System};
use quorate_types::{Filter, Permission, RoleName};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user's password and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) password: Option<PasswordHash>,
    pub(super) roles: Arc<[String]>,
}

/// All users and roles, as of one log entry of group 0.
#[derive(Debug, Default)]
pub(crate) struct AccessView {
    pub(super) users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Grant>>,
}

impl AccessView {
    pub(crate) fn from_system(system: &System) -> Self {
        let users = system.users().into_iter().map(|user| {
            let roles = user.roles.iter().map(ToString::to_string).collect();
            (user.name.to_string(), User { password: user.password, roles })
        });
        let roles = system.roles().into_iter().map(|role| (role.name.to_string(), role.grants));
        Self { users: users.collect(), roles: roles.collect() }
    }

    /// Returns whether one of `roles` has a grant that meets the requirement. The built-in admin role meets all.
    pub(super) fn permits(&self, roles: &[String], required: Requirement<'_>) -> bool {
        roles.iter().any(|role| {
            let grants = || self.roles.get(role).into_iter().flatten();
            role == RoleName::ADMIN || grants().any(|grant| required.is_met_by(grant))
        })
    }

    /// The grants of all `roles`. The built-in admin role makes all other grants redundant.
    pub(super) fn grants(&self, roles: &[String]) -> Vec<Grant> {
        if roles.iter().any(|role| role == RoleName::ADMIN) {
            return vec![unlimited_grant()];
        }
        roles.iter().filter_map(|role| self.roles.get(role)).flatten().cloned().collect()
    }
}

/// The grant that permits everything. It describes the built-in admin role, and unrestricted callers.
pub(super) fn unlimited_grant() -> Grant {
    Grant { permissions: Permission::ALL.to_vec(), namespace: None, names: Filter::all() }
}

/// The names in one namespace for which a caller has any permission. It evaluates [`Requirement::AnyOnName`] for many
/// names.
#[derive(Debug)]
pub(crate) enum VisibleNames {
    All,
    Matching(Vec<Filter>),
}

impl VisibleNames {
    pub(crate) fn new(mut grants: Vec<Grant>, namespace: &str) -> Self {
        grants.retain(|grant| Requirement::AnyInNamespace(namespace).is_met_by(grant));
        if grants.iter().any(|grant| grant.names.matches_all()) {
            return Self::All;
        }
        Self::Matching(grants.into_iter().map(|grant| grant.names).collect())
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Matching(filters) => filters.iter().any(|filter| filter.matches(name)),
        }
    }
}

impl Requirement<'_> {
    fn is_met_by(self, grant: &Grant) -> bool {
        match self {
            Self::OnName(permission, namespace, name) => {
                grant.permits(permission, namespace_or_default(namespace), matched_part(name))
            }
            Self::OnSomeName(permission, namespace) => {
                grant.permits_somewhere(permission, namespace_or_default(namespace))
            }
            Self::EitherOnName(permissions, namespace, name) => {
                let name = matched_part(name);
                permissions.iter().any(|p| grant.permits(*p, namespace_or_default(namespace), name))
            }
            Self::AnyOnName(namespace, name) => {
                let name = matched_part(name);
                Permission::ALL.iter().any(|p| grant.permits(*p, namespace_or_default(namespace), name))
            }
            Self::AnyInNamespace(namespace) => {
                Permission::ALL.iter().any(|p| grant.permits_somewhere(*p, namespace_or_default(namespace)))
            }
            Self::OnAllNames(permission, namespace) => {
                grant.permits_somewhere(permission, namespace_or_default(namespace))
                    && grant.names.as_str() == "#"
            }
            Self::Global(permission) => grant.permits_everywhere(permission),
        }
    }
}

/// The part of a name that grants are matched against: all of a valid name, and only the start of a name that may be
/// megabytes long. A call with such a name is refused as invalid if it passes the permission check.
fn matched_part(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}

/// Maps an empty namespace name to `default`.
pub(crate) fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { quorate_types::NamespaceName::DEFAULT } else { namespace }
}

#[cfg(test)]
impl AccessView {
    /// A user `name` with the role of the same name, which has these grants.
    pub(super) fn with_user(name: &str, password: Option<PasswordHash>, grants: Vec<Grant>) -> Self {
        let roles = [name.to_owned()].into();
        Self {
            users: BTreeMap::from([(name.to_owned(), User { password, roles })]),
            roles: BTreeMap::from([(name.to_owned(), grants)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::NamespaceName;

    fn grant(permission: Permission, namespace: Option<&str>, names: &str) -> Grant {
        Grant {
            permissions: vec![permission],
            namespace: namespace.map(|n| NamespaceName::parse(n).unwrap()),
            names: Filter::parse(names).unwrap(),
        }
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
