//! The signed-in user and their permissions.

use quorate_client::v1;
use quorate_types::{Filter, Permission};

/// The user who looks at a page.
///
/// The node checks every call itself, so for calls these methods only decide which buttons are shown. But samples are
/// taken with all permissions: only the checks here keep a page from showing names that the viewer may not see.
#[derive(Clone, Debug, Default)]
pub(crate) struct Viewer {
    /// Empty if authentication is off.
    pub(crate) user: String,
    pub(crate) roles: Vec<String>,
    grants: Vec<(v1::Grant, Filter)>,
}

impl Viewer {
    pub(crate) fn new(identity: v1::WhoAmIResponse) -> Self {
        let parse = |grant: v1::Grant| Filter::parse(&grant.name_filter).ok().map(|names| (grant, names));
        Self {
            user: identity.user,
            roles: identity.roles,
            grants: identity.grants.into_iter().filter_map(parse).collect(),
        }
    }

    pub(crate) fn grants(&self) -> impl Iterator<Item = &v1::Grant> {
        self.grants.iter().map(|(grant, _)| grant)
    }

    /// Whether the user has a permission for a topic or subscription.
    pub(crate) fn may(&self, permission: Permission, namespace: &str, name: &str) -> bool {
        self.filters(Some(permission), namespace).any(|names| names.matches(name))
    }

    /// Whether the user has a permission for at least some names of a namespace.
    pub(crate) fn may_some(&self, permission: Permission, namespace: &str) -> bool {
        self.filters(Some(permission), namespace).next().is_some()
    }

    /// Whether the user has a permission for all names of a namespace.
    pub(crate) fn may_all(&self, permission: Permission, namespace: &str) -> bool {
        self.filters(Some(permission), namespace).any(|names| names.as_str() == "#")
    }

    /// Whether the user may administer the cluster.
    pub(crate) fn is_administrator(&self) -> bool {
        self.may_all(Permission::Administer, "*")
    }

    /// Whether the user has any permission in a namespace.
    pub(crate) fn sees_namespace(&self, namespace: &str) -> bool {
        self.filters(None, namespace).next().is_some()
    }

    /// Whether the user has any permission for a topic or subscription.
    pub(crate) fn sees(&self, namespace: &str, name: &str) -> bool {
        self.filters(None, namespace).any(|names| names.as_str() == "#" || names.matches(name))
    }

    /// Whether the user sees all topics and subscriptions of a namespace.
    pub(crate) fn sees_all(&self, namespace: &str) -> bool {
        self.filters(None, namespace).any(|names| names.as_str() == "#")
    }

    /// The name filters of the grants for a namespace that include `permission`, or any permission if it is `None`.
    fn filters(&self, permission: Option<Permission>, namespace: &str) -> impl Iterator<Item = &Filter> {
        let applies = move |grant: &v1::Grant| {
            let is_wanted = |granted: &String| permission.is_none_or(|wanted| granted == wanted.as_str());
            ["*", namespace].contains(&grant.namespace.as_str()) && grant.permissions.iter().any(is_wanted)
        };
        self.grants.iter().filter(move |(grant, _)| applies(grant)).map(|(_, names)| names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn viewer(permission: &str, namespace: &str, name_filter: &str) -> Viewer {
        let (namespace, name_filter) = (namespace.to_owned(), name_filter.to_owned());
        let grants = vec![v1::Grant { permissions: vec![permission.to_owned()], namespace, name_filter }];
        Viewer::new(v1::WhoAmIResponse { grants, ..Default::default() })
    }

    #[test]
    fn grant_covers_only_its_permission_namespace_and_names() {
        let clerk = viewer("consume", "shop", "orders.#");
        assert!(clerk.may(Permission::Consume, "shop", "orders.eu") && clerk.sees("shop", "orders"));
        assert!(!clerk.may(Permission::Configure, "shop", "orders.eu"));
        assert!(!clerk.sees("shop", "payments") && !clerk.sees_all("shop") && !clerk.sees_namespace("bank"));
    }

    #[test]
    fn administrator_needs_all_names_of_all_namespaces() {
        assert!(viewer("administer", "*", "#").is_administrator());
        assert!(!viewer("administer", "shop", "#").is_administrator());
        assert!(!viewer("administer", "*", "a.#").is_administrator());
    }
}
