//! The HTTP side of the dashboard. The node owns the port, TLS and the limits on connections.

mod cookies;
mod events;
mod form;
mod handlers;
mod security;
mod sign_in;
mod submissions;
mod user;

use crate::actions::ACTIONS;
use crate::monitor::Monitor;
use crate::pages::ROUTES;
use crate::view::{ASSETS, Asset, Root};
use axum::extract::DefaultBodyLimit;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::routing::{get, post};
use axum::{Router, middleware};
use events::SharedPages;
use quorate_broker::SignIns;
use quorate_client::{Client, ClientOptions, InProcess};
use std::sync::Arc;
use std::time::Duration;
use submissions::Submissions;

/// The largest sign-in form. It has room for a token of 16 KiB, and is small because its sender is not authenticated.
const SIGN_IN_BYTES_MAX: usize = 20 << 10;
/// The time limit of one call for a page or a sample. It must exceed the one second that a node waits for another
/// node's report.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit of one call that changes something. It is long enough for an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that all requests share.
struct Dashboard {
    monitor: Monitor,
    sign_ins: SignIns,
    root: Root,
    shared_pages: SharedPages,
    submissions: Submissions,
}

/// Creates the dashboard of a node, for `Node::serve_web`, and starts to sample the cluster.
///
/// `services` must have all permissions: see `Node::services`. Only sampling uses `services`. Every
/// other call is made as the signed-in user. Sampling ends when the router and its clones are dropped.
///
/// All links begin with `path`, which is empty or like `/quorate`. A request may have it or not, because some proxies remove it.
///
/// Must be called within a Tokio runtime.
pub fn router(services: InProcess, sign_ins: SignIns, path: &str) -> Router {
    let monitor = Monitor::start(client(services, READ_TIMEOUT));
    let dashboard = Dashboard {
        monitor,
        sign_ins,
        root: Root::new(path),
        shared_pages: SharedPages::default(),
        submissions: Submissions::default(),
    };
    let mut router = Router::new()
        .route(
            "/sign-in",
            get(sign_in::show).post(sign_in::submit).layer(DefaultBodyLimit::max(SIGN_IN_BYTES_MAX)),
        )
        .route("/sign-out", post(sign_in::sign_out))
        .route("/events", get(events::stream))
        .route("/payload", get(handlers::payload));
    for route in ROUTES {
        router = router.route(route.path, get(move |user| handlers::page(route, user)));
    }
    for &action in ACTIONS {
        let show = get(move |user| handlers::dialog(action, user));
        router = router.route(action.path, show.post(move |user, form| handlers::act(action, user, form)));
    }
    for Asset { path, content_type, content } in ASSETS {
        let headers = [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "max-age=31536000, immutable")];
        router = router.route(path, get((headers, content)));
    }
    let router = router
        .fallback(handlers::not_found)
        .layer(middleware::from_fn(security::protect))
        .with_state(Arc::new(dashboard));

    if path.is_empty() {
        return router;
    }
    Router::new().nest_service(path, router.clone()).fallback_service(router)
}

fn client(services: InProcess, timeout: Duration) -> Client {
    Client::in_process(
        services,
        ClientOptions { call_timeout: timeout, attempt_timeout: timeout, ..Default::default() },
    )
}
