//! The pages and their routes. Each page is a function from a [`Visit`] to a [`Page`], with a template in
//! `templates/pages`. Modules that are not in [`ROUTES`] hold parts of pages.

mod access;
mod connections;
mod dead_letters;
mod layout;
mod message;
mod message_history;
mod message_row;
mod nodes;
mod overview;
mod problems;
mod remedies;
mod subscription;
mod subscription_messages;
mod subscriptions;
mod topic;
mod topic_messages;
mod topics;

pub(crate) use layout::{Notice, Page, Tab};
pub(crate) use message_row::added_header;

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
pub(crate) const ROUTES: [Route; 10] = [
    Route { path: "/", tab: Tab::Overview, load: |visit| Box::pin(async { overview::page(visit) }) },
    Route {
        path: "/subscriptions",
        tab: Tab::Subscriptions,
        load: |visit| Box::pin(subscriptions::page(visit)),
    },
    Route {
        path: "/subscription",
        tab: Tab::Subscriptions,
        load: |visit| Box::pin(subscription::page(visit)),
    },
    Route { path: "/dead-letters", tab: Tab::DeadLetters, load: |visit| Box::pin(dead_letters::page(visit)) },
    Route { path: "/topics", tab: Tab::Topics, load: |visit| Box::pin(topics::page(visit)) },
    Route { path: "/topic", tab: Tab::Topics, load: |visit| Box::pin(topic::page(visit)) },
    Route { path: "/message", tab: Tab::Topics, load: |visit| Box::pin(message::page(visit)) },
    Route { path: "/nodes", tab: Tab::Nodes, load: |visit| Box::pin(async { nodes::page(visit) }) },
    Route { path: "/connections", tab: Tab::Connections, load: |visit| Box::pin(connections::page(visit)) },
    Route { path: "/access", tab: Tab::Access, load: |visit| Box::pin(access::page(visit)) },
];

impl Route {
    /// Loads the page, or a page that explains the failure. The failure page keeps updating, so it is replaced as
    /// soon as a load succeeds.
    pub(crate) async fn load(&self, visit: &Visit) -> Page {
        let page = (self.load)(visit).await.unwrap_or_else(|failure| Page::failure(visit, &failure));
        Page { tab: Some(self.tab), ..page }
    }
}
