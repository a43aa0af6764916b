//! Keeps open pages up to date with server-sent events. Each event is a whole page, and `assets/live.js` applies it.

use super::READ_TIMEOUT;
use super::user::{Rejection, User, query_of};
use crate::monitor::UPDATE_INTERVAL;
use crate::pages::{ROUTES, Route};
use crate::view::Params;
use crate::visit::Visit;
use axum::http::StatusCode;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::stream;
use parking_lot::Mutex;
use quorate_client::stats::ClusterSample;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// The number of pages that are shared per sample. Further pages are rendered for each viewer.
const SHARED_MAX: usize = 64;

/// The start time of the newest sample, and the pages that were rendered from that sample.
/// Streams with the same user, roles and URL share one page.
#[derive(Default)]
pub(super) struct SharedPages(Mutex<(Option<Instant>, BTreeMap<String, SharedPage>)>);

type SharedPage = Arc<OnceCell<Update>>;

/// One rendering of a page.
struct Update {
    html: String,
    /// Whether further updates follow.
    is_live: bool,
}

impl SharedPages {
    fn entry(&self, sample_started: Instant, key: String) -> SharedPage {
        let (newest, pages) = &mut *self.0.lock();
        if *newest < Some(sample_started) {
            (*newest, *pages) = (Some(sample_started), BTreeMap::new());
        }
        let may_share =
            *newest == Some(sample_started) && (pages.len() < SHARED_MAX || pages.contains_key(&key));
        if may_share { Arc::clone(pages.entry(key).or_default()) } else { SharedPage::default() }
    }
}

/// Sends a page at once and then about every [`UPDATE_INTERVAL`]. The query parameter `page` holds its path.
///
/// The stream ends when the browser disconnects, the user is signed out, or the node cannot check the login. It also ends
/// after a page that is not live, such as a search that had failed at first.
pub(super) async fn stream(user: Result<User, Rejection>) -> Response {
    let user = match user {
        Ok(user) => user,
        // An `EventSource` cannot tell its script about a redirect.
        Err(Rejection::SignedOut(_)) => {
            return Sse::new(stream::iter([Ok::<_, Infallible>(signed_out())])).into_response();
        }
        Err(rejection) => return rejection.into_response(),
    };
    let query = query_of(&user.uri);
    let Some(route) = ROUTES.into_iter().find(|route| route.path == query.get("page")) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let sample = user.dashboard.monitor.recent().await;
    let start = Some((user, query.without("page"), sample.started));
    let events = stream::unfold(start, move |state| async move {
        let (user, query, due) = state?;
        let sample = user.dashboard.monitor.taken_after(due).await;
        let next_due = sample.started + UPDATE_INTERVAL;
        match render(&user, (route, query.clone()), sample).await {
            Ok(Update { html, is_live }) => Some((
                Ok::<_, Infallible>(Event::default().data(html)),
                is_live.then_some((user, query, next_due)),
            )),
            Err(Rejection::SignedOut(_)) => Some((Ok(signed_out()), None)),
            Err(Rejection::Other(..)) => None,
        }
    });
    // nginx would hold the updates back.
    ([("x-accel-buffering", "no")], Sse::new(events)).into_response()
}

fn signed_out() -> Event {
    Event::default().event("signed-out").data("reload")
}

/// Renders one update of a page. The login is checked and the permissions are read for each viewer and each update,
/// even if the page is shared.
async fn render(
    user: &User,
    (route, query): (Route, Params),
    sample: Arc<ClusterSample>,
) -> Result<Update, Rejection> {
    let (client, viewer) = user.identify(READ_TIMEOUT).await?;
    let url = user.dashboard.root.url(route.path).with_params(query);
    let visit = Visit::new(&client, viewer, user.view_of(sample), url);
    let can_sign_out = user.session.is_some();
    let key = format!(
        "{:?}",
        (
            &visit.viewer.user,
            &visit.viewer.roles,
            Vec::from_iter(visit.viewer.grants.iter().map(|(grant, _)| grant)),
            can_sign_out,
            visit.url.to_string()
        )
    );
    let shared = user.dashboard.shared_pages.entry(visit.sample.started, key);
    let update = shared
        .get_or_init(|| async {
            let page = route.load(&visit).await;
            Update { html: page.to_html(&visit, None, can_sign_out), is_live: page.is_live }
        })
        .await;

    Ok(Update { html: user.add_token(&update.html), is_live: update.is_live })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn page_is_shared_only_for_the_same_key_and_sample() {
        let (pages, first) = (SharedPages::default(), Instant::now());
        let entry = |started, key: &str| pages.entry(started, key.to_owned());
        let page = entry(first, "ann /");
        assert!(Arc::ptr_eq(&page, &entry(first, "ann /")) && !Arc::ptr_eq(&page, &entry(first, "bob /")));
        let newer = entry(first + UPDATE_INTERVAL, "ann /");
        assert!(!Arc::ptr_eq(&page, &newer) && !Arc::ptr_eq(&newer, &entry(first, "ann /")));
        (0..1_000).for_each(|number| drop(entry(first + UPDATE_INTERVAL, &number.to_string())));
        assert_eq!(pages.0.lock().1.len(), SHARED_MAX);
    }
}
