//! Keeps other web sites from using the dashboard through an operator's browser.
//!
//! This module refuses requests from other sites, and sets headers that forbid foreign content and framing. The other
//! defences are elsewhere: forms carry a token (`user`), cookies are `SameSite=Strict` (`cookies`), and on a port
//! without TLS and authentication the node refuses a `Host` that could be DNS rebinding.

use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_broker::WebConnection;

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; img-src 'self'; script-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` for our own forms.
    ("referrer-policy", "same-origin"),
];

/// Over plain HTTP, a browser does not send `Sec-Fetch-Site`. This cookie stands in, because other sites cannot make it send that.
const SAME_SITE_COOKIE: &str = "quorate-same-site=1";

/// The middleware in front of all routes.
pub(super) async fn protect(request: Request, next: Next) -> Response {
    let is_tls = request.extensions().get::<WebConnection>().is_some_and(WebConnection::is_tls);
    let needs_cookie = !request.headers().contains_key("sec-fetch-site")
        && has_text(request.headers(), "accept", "text/html");

    let mut response = if is_from_other_site(request.method(), request.headers(), is_tls) {
        (StatusCode::FORBIDDEN, "The request comes from another web site.\n").into_response()
    } else {
        next.run(request).await
    };
    if needs_cookie
        && let Ok(cookie) = format!("{SAME_SITE_COOKIE}; Path=/; HttpOnly; SameSite=Strict").try_into()
    {
        response.headers_mut().append("set-cookie", cookie);
    }
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Another site may link to a page, but may not post a form or load anything. Another port counts as another site.
fn is_from_other_site(method: &Method, headers: &HeaderMap, is_tls: bool) -> bool {
    let header = |name: &str| headers.get(name).map(HeaderValue::as_bytes);
    // A plain-text port may be behind a proxy that terminates TLS, so it also accepts an `https` origin.
    let schemes: &[&[u8]] = if is_tls { &[b"https://"] } else { &[b"https://", b"http://"] };
    // A proxy can replace the host. A page of another site cannot set these headers.
    if header("sec-fetch-site")
        .map_or(has_text(headers, "cookie", SAME_SITE_COOKIE), |site| site == b"same-origin")
    {
        return false;
    }
    let hosts = [header(HOST.as_str()), header("x-forwarded-host")];

    let is_own = |origin: &[u8]| {
        schemes
            .iter()
            .any(|scheme| origin.strip_prefix(*scheme).is_some_and(|host| hosts.contains(&Some(host))))
    };
    let is_link = method == Method::GET && header("sec-fetch-dest") == Some(b"document");
    header(ORIGIN.as_str()).is_some_and(|origin| !is_own(origin))
        || (matches!(header("sec-fetch-site"), Some(b"cross-site" | b"same-site")) && !is_link)
}

fn has_text(headers: &HeaderMap, name: &str, text: &str) -> bool {
    headers.get_all(name).iter().any(|value| String::from_utf8_lossy(value.as_bytes()).contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(method: &Method, headers: &[(&'static str, &'static str)], is_tls: bool) -> bool {
        let all = [("host", "127.0.0.1:7441")].iter().chain(headers);
        let headers =
            all.map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value))).collect();
        is_from_other_site(method, &headers, is_tls)
    }

    #[test]
    fn only_the_own_origin_may_send_a_form() {
        assert!(!is_refused(&Method::POST, &[("origin", "http://127.0.0.1:7441")], false));
        assert!(is_refused(&Method::POST, &[("origin", "http://127.0.0.1:7441")], true));
        for origin in
            ["null", "http://127.0.0.1:3000", "http://127.0.0.1:7441.evil.example", "https://evil.example"]
        {
            assert!(is_refused(&Method::POST, &[("origin", origin)], false), "{origin}");
        }
    }

    #[test]
    fn other_site_may_link_but_not_embed() {
        let from_other_site = |method, destination| {
            is_refused(method, &[("sec-fetch-site", "same-site"), ("sec-fetch-dest", destination)], false)
        };
        assert!(!from_other_site(&Method::GET, "document"));
        assert!(from_other_site(&Method::GET, "image") && from_other_site(&Method::POST, "document"));
    }
}
