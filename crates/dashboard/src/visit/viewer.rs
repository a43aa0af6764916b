//! The signed-in user and their permissions.

use quorate_broker::NameMatcher;
use quorate_client::{Refusal, v1};
use quorate_types::Permission;

/// The user who looks at a page.
///
/// The node checks every call itself, so for calls these methods only decide which buttons are shown. But samples are
/// taken with all permissions: only the checks here keep a page from showing names that the viewer may not see.
#[derive(Clone, Debug, Default)]
pub(crate) struct Viewer {
    /// Empty if authentication is off.
    pub(crate) user: String,
    pub(crate) roles: Vec<String>,
    pub(crate) grants: Vec<(v1::Grant, NameMatcher)>,
    /// A drained node or a standby serves no clients, so the user may neither publish, consume nor configure there.
    pub(crate) is_node_out_of_service: bool,
    /// Set, with the explanation, while the node has only the users from before its restart. The viewer then has no grants.
    pub(crate) outdated_users: Option<Refusal>,
}

impl Viewer {
    pub(crate) fn new(identity: v1::WhoAmIResponse) -> Self {
        let parse = |grant: v1::Grant| NameMatcher::of_grant(&grant).ok().map(|names| (grant, names));
        Self {
            user: identity.user,
            roles: identity.roles,
            grants: identity.grants.into_iter().filter_map(parse).collect(),
            is_node_out_of_service: false,
            outdated_users: None,
        }
    }

    pub(crate) fn grants(&self) -> impl Iterator<Item = &v1::Grant> {
        self.grants.iter().map(|(grant, _)| grant)
    }

    /// Whether the user has a permission for a topic or queue.
    pub(crate) fn may(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.matchers(Some(permission), vhost).any(|names| names.matches(name))
    }

    /// Whether the user has a permission for at least some names of a virtual host.
    pub(crate) fn may_some(&self, permission: Permission, vhost: &str) -> bool {
        self.matchers(Some(permission), vhost).any(|names| !names.pattern().matches_none())
    }

    /// Whether the user has a permission for all names of a virtual host.
    pub(crate) fn may_all(&self, permission: Permission, vhost: &str) -> bool {
        self.matchers(Some(permission), vhost).any(|names| names.pattern().matches_all())
    }

    /// Whether the user may administer the cluster.
    pub(crate) fn is_administrator(&self) -> bool {
        self.may_all(Permission::Administer, "*")
    }

    /// Whether the user may administer a virtual host.
    pub(crate) fn administers(&self, vhost: &str) -> bool {
        self.may_all(Permission::Administer, vhost)
    }

    /// Whether the user may see the statistics and connections of the whole cluster.
    pub(crate) fn observes_cluster(&self) -> bool {
        self.may_all(Permission::Observe, "*") || self.is_administrator()
    }

    /// Whether the user has any permission in a virtual host.
    pub(crate) fn sees_vhost(&self, vhost: &str) -> bool {
        self.matchers(None, vhost).next().is_some()
    }

    /// Whether the user has any permission for a topic or queue.
    pub(crate) fn sees(&self, vhost: &str, name: &str) -> bool {
        self.matchers(None, vhost).any(|names| names.matches(name))
    }

    /// Whether the user sees all topics and queues of a virtual host.
    pub(crate) fn sees_all(&self, vhost: &str) -> bool {
        self.matchers(None, vhost).any(|names| names.pattern().matches_all())
    }

    /// The matchers of the grants for a virtual host that include `permission`, or any permission if it is `None`.
    fn matchers(&self, permission: Option<Permission>, vhost: &str) -> impl Iterator<Item = &NameMatcher> {
        let is_suspended = self.is_node_out_of_service
            && matches!(permission, Some(Permission::Publish | Permission::Consume | Permission::Configure));

        let applies = move |grant: &v1::Grant| {
            let is_wanted = |granted: &String| permission.is_none_or(|wanted| granted == wanted.as_str());
            ["*", vhost].contains(&grant.vhost.as_str()) && grant.permissions.iter().any(is_wanted)
        };
        self.grants.iter().filter(move |(grant, _)| !is_suspended && applies(grant)).map(|(_, names)| names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn viewer(permission: &str, vhost: &str, name_filter: &str) -> Viewer {
        let (vhost, name_filter) = (vhost.to_owned(), name_filter.to_owned());
        let grants = vec![v1::Grant {
            permissions: vec![permission.to_owned()],
            vhost,
            name_filter,
            name_regex: None,
        }];
        Viewer::new(v1::WhoAmIResponse { grants, ..Default::default() })
    }

    #[test]
    fn grant_covers_only_its_permission_vhost_and_names() {
        let clerk = viewer("consume", "shop", "orders.#");
        assert!(clerk.may(Permission::Consume, "shop", "orders.eu") && clerk.sees("shop", "orders"));
        assert!(!clerk.may(Permission::Configure, "shop", "orders.eu"));
        assert!(!clerk.sees("shop", "payments") && !clerk.sees_all("shop") && !clerk.sees_vhost("bank"));
    }

    #[test]
    fn regular_expression_hides_the_names_that_it_does_not_match() {
        let grant = v1::Grant {
            permissions: vec!["consume".to_owned()],
            vhost: "shop".to_owned(),
            name_filter: String::new(),
            name_regex: Some("^(?!salaries)".to_owned()),
        };

        let clerk = Viewer::new(v1::WhoAmIResponse { grants: vec![grant], ..Default::default() });

        assert!(clerk.sees("shop", "orders"));
        assert!(!clerk.sees("shop", "salaries.eu"));
        assert!(!clerk.sees_all("shop"));
    }

    #[test]
    fn administrator_needs_all_names_of_all_vhosts() {
        assert!(viewer("administer", "*", "#").is_administrator());
        assert!(!viewer("administer", "shop", "#").is_administrator());
        assert!(!viewer("administer", "*", "a.#").is_administrator());
    }
}
