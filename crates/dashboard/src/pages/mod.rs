//! The pages and their routes. Each page is a function from a [`Visit`] to a [`Page`], with a template in
//! `templates/pages`. Modules that are not in [`ROUTES`] hold parts of pages.

mod access;
mod connections;
mod dead_letters;
mod layout;
mod link;
mod links;
mod losses;
mod message;
mod message_row;
mod mqtt;
mod nodes;
mod overview;
mod policies;
mod problems;
mod queue;
mod queue_messages;
mod queues;
mod remedies;
mod routes;
mod search;
mod setting_remedy;
mod story;
mod topic;
mod topic_messages;
mod topics;
mod trace;
mod user;
mod virtual_hosts;

pub(crate) use layout::{Notice, Page, Tab};
pub(crate) use link::{key_of as link_key_of, title_of as link_title_of};
pub(crate) use message_row::added_header;
pub(crate) use setting_remedy::SettingRemedy;
pub(crate) use user::{NO_DASHBOARD, find_user, format_pattern, may_sign_in};

use crate::visit::{Failure, Visit};
use futures::future::BoxFuture;

/// A page and the path at which it is served.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) path: &'static str,
    tab: Tab,
    load: for<'a> fn(&'a Visit) -> BoxFuture<'a, Result<Page, Failure>>,
}

/// All pages.
pub(crate) const ROUTES: [Route; 20] = [
    Route { path: "/", tab: Tab::Overview, load: |visit| Box::pin(async { overview::page(visit) }) },
    Route { path: "/queues", tab: Tab::Queues, load: |visit| Box::pin(queues::page(visit)) },
    Route { path: "/queue", tab: Tab::Queues, load: |visit| Box::pin(queue::page(visit)) },
    Route { path: "/dead-letters", tab: Tab::DeadLetters, load: |visit| Box::pin(dead_letters::page(visit)) },
    Route { path: "/topics", tab: Tab::Topics, load: |visit| Box::pin(topics::page(visit)) },
    Route { path: "/topic", tab: Tab::Topics, load: |visit| Box::pin(topic::page(visit)) },
    Route { path: "/message", tab: Tab::Topics, load: |visit| Box::pin(message::page(visit)) },
    Route { path: "/trace", tab: Tab::Topics, load: |visit| Box::pin(trace::page(visit)) },
    Route { path: "/nodes", tab: Tab::Nodes, load: |visit| Box::pin(async { nodes::page(visit) }) },
    Route { path: "/connections", tab: Tab::Connections, load: |visit| Box::pin(connections::page(visit)) },
    Route {
        path: "/mqtt-sessions",
        tab: Tab::Connections,
        load: |visit| Box::pin(mqtt::sessions_page(visit)),
    },
    Route { path: "/mqtt-session", tab: Tab::Connections, load: |visit| Box::pin(mqtt::session_page(visit)) },
    Route {
        path: "/mqtt-retained",
        tab: Tab::Connections,
        load: |visit| Box::pin(mqtt::retained_page(visit)),
    },
    Route { path: "/access", tab: Tab::Access, load: |visit| Box::pin(access::page(visit)) },
    Route { path: "/user", tab: Tab::Access, load: |visit| Box::pin(user::page(visit)) },
    Route { path: "/policies", tab: Tab::Policies, load: |visit| Box::pin(policies::page(visit)) },
    Route { path: "/links", tab: Tab::Links, load: |visit| Box::pin(links::page(visit)) },
    Route { path: "/link", tab: Tab::Links, load: |visit| Box::pin(link::page(visit)) },
    Route {
        path: "/virtual-hosts",
        tab: Tab::VirtualHosts,
        load: |visit| Box::pin(async { virtual_hosts::page(visit) }),
    },
    Route { path: "/search", tab: Tab::VirtualHosts, load: |visit| Box::pin(search::page(visit)) },
];

impl Route {
    /// Loads the page, or a page that explains the failure. The failure page keeps updating, so it is replaced as
    /// soon as a load succeeds.
    pub(crate) async fn load(&self, visit: &Visit) -> Page {
        // The page of the nodes shows only the status.
        let page = match visit.require_current_users() {
            Err(failure) if self.tab != Tab::Nodes => Err(failure),
            _ => (self.load)(visit).await,
        };
        let page = page.unwrap_or_else(|failure| Page::failure(visit, &failure));
        Page { tab: page.tab.or(Some(self.tab)), ..page }
    }
}
