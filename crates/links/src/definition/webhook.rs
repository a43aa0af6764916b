//! The definition of a webhook: a shovel whose destination is an `http` or `https` URL.

use super::fields::{Fields, invalid};
use super::uri::{AmqpUri, parse_endpoint, unescape};
use crate::webhook::signature::{INVALID_KEY, SigningKey};
use http::Uri;
use quorate_broker::{Endpoint, LinkSummary, LinkTls, check_secret, check_secret_name, is_secret};
use quorate_types::{QueueName, Refusal};
use serde_json::Value as Json;
use std::time::Duration;

const URL: &str = "dest-uri";
const KEYS: &str = "dest-signature-secret";

const PARALLEL_DEFAULT: u64 = 8;
/// Each request needs a connection of its own. The broker gives every consumer this much credit, even if memory is short.
const PARALLEL_MAX: u64 = 100;

/// Standard Webhooks recommends 15 to 30 s.
const TIMEOUT_DEFAULT_S: u64 = 30;
/// The longest run of a serverless function.
const TIMEOUT_MAX_S: u64 = 900;

/// The old and the new key of a rotation.
const KEYS_MAX: usize = 2;

#[derive(PartialEq)]
pub(crate) struct Webhook {
    /// In the link's own virtual host.
    pub(crate) queue: QueueName,
    pub(crate) url: Url,
    /// Each is a signing key, or `secret:NAME`. Without one, requests have no signature.
    pub(crate) keys: Vec<String>,
    /// The most requests at a time.
    pub(crate) parallel: u32,
    /// The time for connecting, sending a request and receiving its status.
    pub(crate) timeout: Duration,
    /// The virtual host in `src-uri`.
    vhost: String,
}

#[derive(PartialEq)]
pub(crate) struct Url {
    pub(crate) endpoint: Endpoint,
    pub(crate) tls: Option<LinkTls>,
    /// The host and the port, as the URL has them.
    pub(crate) host: String,
    /// The path and the query. They can be secret.
    pub(crate) path: Uri,
    pub(crate) login: Option<Login>,
}

/// The credentials for HTTP's basic authentication.
#[derive(PartialEq)]
pub(crate) struct Login {
    pub(crate) user: String,
    /// The password itself, or `secret:NAME`.
    pub(crate) password: String,
}

impl Webhook {
    /// Whether the definition of a shovel is meant as a webhook.
    pub(crate) fn is_meant_by(json: &Json) -> bool {
        json[URL].as_str().is_some_and(|url| url.starts_with("http://") || url.starts_with("https://"))
    }

    pub(crate) fn parse(mut fields: Fields) -> Result<Self, Refusal> {
        let queue = fields.text("src-queue")?.and_then(|name| QueueName::parse(&name).ok());
        let parallel = fields.number("src-prefetch-count", 1..=PARALLEL_MAX)?.unwrap_or(PARALLEL_DEFAULT);
        let timeout_s = fields.number("dest-timeout", 1..=TIMEOUT_MAX_S)?.unwrap_or(TIMEOUT_DEFAULT_S);

        let webhook = Self {
            queue: queue.ok_or_else(|| invalid("src-queue", "must be the name of a queue"))?,
            url: read_url(&mut fields)?,
            keys: read_keys(&mut fields)?,
            parallel: parallel.try_into().unwrap_or(u32::MAX),
            timeout: Duration::from_secs(timeout_s),
            vhost: read_vhost(&mut fields)?,
        };

        // Tools write these keys into every shovel.
        fields.take("ack-mode");
        fields.take("reconnect-delay");
        if fields.take("src-delete-after").is_some_and(|value| value != "never") {
            return Err(invalid("src-delete-after", "must be never for a webhook"));
        }

        fields.finish()?;
        Ok(webhook)
    }

    pub(crate) fn summary(&self) -> LinkSummary {
        let Url { endpoint, tls, login, .. } = &self.url;

        LinkSummary {
            source: format!("queue {}", self.queue),
            destination: format!("{}://{endpoint}", if tls.is_some() { "https" } else { "http" }),
            endpoints: vec![endpoint.clone()],
            source_vhost: Some(self.vhost.clone()),
            source_queue: Some(self.queue.to_string()),
            uses_secrets: login
                .iter()
                .map(|login| &login.password)
                .chain(&self.keys)
                .any(|text| is_secret(text)),
            needs_own_vhost: true,
            needs_source_queue: true,
            ..LinkSummary::default()
        }
    }
}

impl Url {
    fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let has_tls = uri.scheme_str()? == "https";
        let authority = uri.authority()?.as_str();
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));

        // A part of the password would otherwise be shown as the host.
        if text.matches('@').count() > authority.matches('@').count() {
            return None;
        }

        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let credentials = Login { user: unescape(user).ok()?, password: unescape(password).ok()? };
        let path =
            uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path()));

        Some(Self {
            endpoint: parse_endpoint(host, if has_tls { 443 } else { 80 }).ok()?,
            tls: has_tls.then(LinkTls::default),
            host: host.to_owned(),
            path: path.parse().ok()?,
            login: (!login.is_empty()).then_some(credentials),
        })
    }
}

fn read_url(fields: &mut Fields) -> Result<Url, Refusal> {
    let mut url = fields.text(URL)?.as_deref().and_then(Url::parse).ok_or_else(|| {
        invalid(URL, "is not a valid URL: use percent-encoding for spaces, for @ in the path, and for / ? # in a password")
    })?;
    if let Some(login) = &url.login {
        check_secret(&login.password).map_err(Refusal::invalid)?;
    }

    if let Some(name) = fields.text("dest-cacertfile")? {
        check_secret_name(&name).map_err(Refusal::invalid)?;
        url.tls.as_mut().ok_or_else(|| invalid("dest-cacertfile", "needs a URL with https"))?.ca = Some(name);
    }
    Ok(url)
}

fn read_keys(fields: &mut Fields) -> Result<Vec<String>, Refusal> {
    let keys = fields.texts(KEYS)?;
    if keys.len() > KEYS_MAX {
        return Err(invalid(KEYS, format_args!("can have at most {KEYS_MAX} keys")));
    }

    for key in &keys {
        check_secret(key).map_err(Refusal::invalid)?;
        if !is_secret(key) && SigningKey::parse(key).is_none() {
            return Err(invalid(KEYS, format_args!("is invalid: {INVALID_KEY}")));
        }
    }
    Ok(keys)
}

fn read_vhost(fields: &mut Fields) -> Result<String, Refusal> {
    match &AmqpUri::parse_list(fields, "src-uri")?[..] {
        [AmqpUri { remote: None, virtual_host }] => Ok(virtual_host.to_owned()),
        _ => Err(invalid("src-uri", "must be local for a webhook, such as amqp:///shop")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(changes: &Json) -> Result<Webhook, Refusal> {
        let mut json =
            json!({ "src-uri": "amqp://", "src-queue": "invoices", "dest-uri": "https://example.com" });
        json.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());

        assert!(Webhook::is_meant_by(&json));
        Webhook::parse(Fields::new(&json)?)
    }

    #[test]
    fn url_is_split_and_only_its_server_is_shown() {
        let webhook = parse(&json!({ "dest-uri": "http://an%40n:secret:pw@[::1]:81?token=7#part" })).unwrap();

        assert_eq!(webhook.url.host, "[::1]:81");
        assert_eq!(webhook.url.path, "/?token=7");
        assert!(
            webhook.url.login == Some(Login { user: "an@n".to_owned(), password: "secret:pw".to_owned() })
        );
        assert_eq!(webhook.summary().destination, "http://[::1]:81");
        assert_eq!(parse(&json!({})).unwrap().summary().destination, "https://example.com:443");
    }

    #[test]
    fn invalid_webhook_is_refused_without_its_secrets() {
        for (changes, expected) in [
            (json!({ "src-queue": null }), "src-queue"),
            (json!({ "src-uri": "amqp://u:sesame@host" }), "must be local"),
            (json!({ "dest-uri": "https://u:12/sesame@host" }), "not a valid URL"),
            (json!({ "dest-uri": "https://host:sesame" }), "not a valid URL"),
            (json!({ "dest-signature-secret": "sesame" }), "whsec_"),
            (json!({ "dest-signature-secret": "secret:../sesame" }), "without a path"),
            (json!({ "dest-uri": "http://host", "dest-cacertfile": "ca.pem" }), "https"),
            (json!({ "src-prefetch-count": 0 }), "src-prefetch-count"),
            (json!({ "dest-queue": "a" }), "unknown key"),
        ] {
            let message = parse(&changes).err().unwrap().message;
            assert!(message.contains(expected) && !message.contains("sesame"), "{changes}: {message}");
        }
    }
}
