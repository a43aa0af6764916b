//! Serves pages, dialogs and actions to a signed-in user.

use super::form::Form;
use super::submissions::run_once;
use super::user::{Rejection, User};
use super::{CHANGE_TIMEOUT, READ_TIMEOUT};
use crate::actions::Action;
use crate::pages::{Page, Route};
use crate::visit::{Failure, Visit};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use std::sync::Arc;
use tokio::time::Instant;

async fn read_only_visit(user: &User) -> Result<Visit, Rejection> {
    user.visit(user.dashboard.monitor.recent().await, READ_TIMEOUT).await
}

/// The answer of a node that gives the user only the status. `None` on other nodes.
fn outage_page(user: &User, visit: &Visit) -> Option<Response> {
    let failure = visit.require_current_users().err()?;

    Some(user.respond(visit, &Page { is_live: false, ..Page::failure(visit, &failure) }))
}

pub(super) async fn page(route: Route, user: User) -> Result<Response, Rejection> {
    let visit = read_only_visit(&user).await?;
    Ok(user.respond(&visit, &route.load(&visit).await))
}

pub(super) async fn dialog(action: Action, user: User) -> Result<Response, Rejection> {
    let visit = read_only_visit(&user).await?;
    if let Some(outage) = outage_page(&user, &visit) {
        return Ok(outage);
    }

    Ok(user.respond(&visit, &action.show(&visit).await))
}

/// Runs an action, and redirects to the page that shows its result.
pub(super) async fn act(action: Action, user: User, request: Request) -> Result<Response, Rejection> {
    let form = Form::read(&user, request).await?;
    let visit = user.visit(user.dashboard.monitor.recent().await, CHANGE_TIMEOUT).await?;
    if let Some(outage) = outage_page(&user, &visit) {
        return Ok(outage);
    }
    let Some(form) = form else {
        return Ok(user.respond(&visit, &action.explain(&visit, &Failure::TooLarge).await));
    };

    let visit = visit.with_form(&form.body);
    let done = match run_once(Arc::clone(&user.dashboard), action, form, visit.clone()).await {
        Ok(done) => done,
        Err(failure) => return Ok(user.respond(&visit, &action.explain(&visit, &failure).await)),
    };

    // Otherwise the next page could show a sample from before the change.
    user.dashboard.monitor.taken_after(Instant::now()).await;
    let mut response = Redirect::to(&done.next.to_string()).into_response();
    user.cookies.set_notice(&mut response, &user.dashboard.sign_ins, &done.notice);
    Ok(response)
}

/// Sends the payload of a message as a download. Its type is fixed, so that a browser never interprets it.
pub(super) async fn payload(user: User) -> Result<Response, Rejection> {
    let visit = read_only_visit(&user).await?;
    if let Some(outage) = outage_page(&user, &visit) {
        return Ok(outage);
    }

    let offset = visit.params.number("offset").unwrap_or(u64::MAX);
    let failure = match visit.client.message_at(visit.name(), offset).await {
        Ok(Some(stored)) => {
            let headers = [
                (CONTENT_TYPE, "application/octet-stream"),
                (CONTENT_DISPOSITION, "attachment; filename=payload.bin"),
            ];
            return Ok((headers, stored.message.payload).into_response());
        }
        Ok(None) => Failure::invalid("the message is no longer retained"),
        Err(error) => error.into(),
    };
    Ok(user.respond(&visit, &Page { is_live: false, ..Page::failure(&visit, &failure) }))
}

pub(super) async fn not_found(user: User) -> Result<Response, Rejection> {
    let mut visit = read_only_visit(&user).await?;
    // A path such as `//example.com` must not end up in the link "Refresh".
    visit.url = visit.link("/");
    let page = Page::failure(&visit, &Failure::invalid("the dashboard has no page with this address"));
    Ok(user.respond(&visit, &Page { status: StatusCode::NOT_FOUND, is_live: false, ..page }))
}
