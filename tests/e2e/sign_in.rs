//! Signs in to the dashboard, as a browser does.

use crate::harness::{HttpClient, Node};
use anyhow::{Context, Result};

/// Returns a client that sends the cookie of the sign-in.
pub async fn sign_in(node: &Node, user: &str, password: &str) -> Result<HttpClient> {
    let browser = HttpClient::new(node.ports.dashboard, user, password);
    let page = browser.send("GET", "/sign-in", b"").await?;
    let token = page.body.split(r#"name="token" value=""#).nth(1).and_then(|rest| rest.split('"').next());

    let form = format!("user={user}&password={password}&token={}", token.context("the form has no token")?);
    let response = browser.send("POST", "/sign-in", form.as_bytes()).await?;
    let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());

    Ok(browser.with_header("Cookie", cookie.with_context(|| format!("{response:?}"))?))
}
