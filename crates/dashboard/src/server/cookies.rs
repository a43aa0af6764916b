//! The two cookies of the dashboard: the sign-in, and the notice that an action leaves for the next page.

use crate::pages::Notice;
use crate::view::Params;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use cookie::{Cookie, SameSite};
use quorate_broker::{Purpose, SignIns};

/// Browsers drop cookies above 4 KiB. A notice that is longer than this when encoded is stored without its command.
const NOTICE_BYTES_MAX: usize = 3_500;

/// The cookies that a request has sent.
#[derive(Debug)]
pub(super) struct Cookies {
    /// The start of the cookies' names.
    prefix: String,
    is_tls: bool,
    pub(super) session: Option<String>,
    /// The signature and the encoded notice, separated by a dot.
    notice: Option<String>,
}

impl Cookies {
    pub(super) fn of(headers: &HeaderMap, is_tls: bool, sign_ins: &SignIns) -> Self {
        // With `__Host-`, browsers do not let other hosts of the domain set the cookie (RFC 6265bis §4.1.3).
        let prefix = format!("{}{}", if is_tls { "__Host-" } else { "" }, sign_ins.cookie_prefix());
        let find = |name: &str| {
            let lines =
                headers.get_all(COOKIE).into_iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
            let mut cookies = lines.flat_map(Cookie::split_parse).flatten();
            cookies
                .find(|cookie| cookie.name().strip_prefix(&prefix) == Some(name))
                .map(|cookie| cookie.value().to_owned())
        };
        let (session, notice) = (find("session"), find("notice"));
        Self { prefix, is_tls, session, notice }
    }

    /// Sets the session cookie. `None` removes it.
    pub(super) fn set_session(&self, response: &mut Response, id: Option<String>) {
        self.set(response, "session", id);
    }

    /// The notice that an action has left for the page.
    pub(super) fn notice(&self, sign_ins: &SignIns) -> Option<Notice> {
        let (signature, encoded) = self.notice.as_ref()?.split_once('.')?;
        sign_ins.verify(Purpose::Notice, encoded, signature).then(|| parse_notice(encoded))
    }

    pub(super) fn set_notice(&self, response: &mut Response, sign_ins: &SignIns, notice: &Notice) {
        let encoded = format_notice(notice);
        self.set(response, "notice", Some(format!("{}.{encoded}", sign_ins.sign(Purpose::Notice, &encoded))));
    }

    /// Removes the notice cookie, if there is one.
    pub(super) fn remove_notice(&self, response: &mut Response) {
        if self.notice.is_some() {
            self.set(response, "notice", None);
        }
    }

    fn set(&self, response: &mut Response, name: &str, value: Option<String>) {
        let cookie = Cookie::build((format!("{}{name}", self.prefix), value.clone().unwrap_or_default()));
        let cookie = cookie.path("/").http_only(true).same_site(SameSite::Strict).secure(self.is_tls);
        let cookie = if value.is_some() { cookie } else { cookie.removal() };
        response
            .headers_mut()
            .extend(HeaderValue::try_from(cookie.to_string()).map(|header| (SET_COOKIE, header)));
    }
}

fn format_notice(notice: &Notice) -> String {
    let format = |command: &str| {
        let pairs = [("text", notice.text.as_str()), ("command", command)];
        form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
    };
    Some(format(&notice.command))
        .filter(|value| value.len() <= NOTICE_BYTES_MAX)
        .unwrap_or_else(|| format(""))
}

fn parse_notice(encoded: &str) -> Notice {
    let params = Params::default().append(encoded.as_bytes());
    let [text, command] = ["text", "command"].map(|name| params.get(name).to_owned());
    Notice { text, command }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_survives_the_syntax_of_cookies() {
        let notice = Notice { text: "a; b=c".to_owned(), command: "quorate redrive a".to_owned() };
        let encoded = format_notice(&notice);

        assert!(!encoded.contains([';', ' ']));
        assert_eq!(parse_notice(&encoded), notice);
    }
}
