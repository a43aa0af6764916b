//! Maps the properties and headers of a message to the headers of an HTTP request, and back.
//!
//! Only a few headers keep their names. All others get a prefix, so that `Authorization` never becomes part of a message, and a
//! publisher cannot set it in the request of a webhook.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use std::collections::BTreeMap;

/// The AMQP properties that clients can set and read, each with its HTTP header.
pub(super) const PROPERTIES: [(&str, &str); 8] = [
    (CONTENT_TYPE, "content-type"),
    (CONTENT_ENCODING, "quorate-content-encoding"),
    (MESSAGE_ID, "quorate-message-id"),
    ("correlation_id", "quorate-correlation-id"),
    ("reply_to", "quorate-reply-to"),
    ("type", "quorate-type"),
    ("user_id", "quorate-user-id"),
    ("app_id", "quorate-app-id"),
];

pub(super) const CONTENT_TYPE: &str = "content_type";
pub(super) const MESSAGE_ID: &str = "message_id";
const CONTENT_ENCODING: &str = "content_encoding";

/// The values of `content_encoding` that mean the same in HTTP. AMQP applications also put character sets there, and web
/// servers refuse a request with such a coding.
const HTTP_CODINGS: [&str; 4] = ["gzip", "deflate", "br", "zstd"];

const HEADER_PREFIX: &str = "quorate-header-";

/// Common web servers refuse a request whose head exceeds 8 KiB, so such a message could never be delivered.
const HTTP_BYTES_MAX: usize = 6 << 10;

/// Apache httpd refuses more than 100 headers, and proxies add their own.
const HTTP_HEADERS_MAX: usize = 64;

/// The properties and headers of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Metadata {
    /// The keys are in [`PROPERTIES`].
    pub(super) properties: BTreeMap<String, String>,
    pub(super) headers: BTreeMap<String, String>,
}

impl Metadata {
    pub(super) fn from_http(http: &HeaderMap) -> Self {
        let mut metadata = Self::default();

        for name in http.keys().map(HeaderName::as_str) {
            let values: Vec<String> = http.get_all(name).iter().map(text_of).collect();
            let value = values.join(", ");

            if let Some((property, _)) = PROPERTIES.iter().find(|(_, header)| *header == name) {
                metadata.properties.insert((*property).to_owned(), value);
            } else if name == "content-encoding" {
                metadata.properties.insert(CONTENT_ENCODING.to_owned(), value);
            } else if let Some(header) = name.strip_prefix(HEADER_PREFIX).or(keeps_name(name).then_some(name))
            {
                metadata.headers.insert(header.to_owned(), value);
            }
        }
        metadata
    }

    /// Returns `first` and the metadata as HTTP headers. Leaves out what HTTP cannot represent, and what exceeds the limits of
    /// web servers. The headers with a prefix are left out first.
    pub(super) fn to_http(&self, first: &[(&str, &str)]) -> HeaderMap {
        let mut wanted: Vec<(String, &str)> = Vec::new();

        for (property, header) in PROPERTIES {
            let Some(value) = self.properties.get(property) else { continue };
            let is_coding = property == CONTENT_ENCODING && HTTP_CODINGS.contains(&value.as_str());
            wanted.push((if is_coding { "content-encoding" } else { header }.to_owned(), value));
        }
        wanted.extend(first.iter().map(|(name, value)| ((*name).to_owned(), *value)));

        let mut prefixed = Vec::new();
        for (name, value) in &self.headers {
            let name = name.to_ascii_lowercase();

            // A gRPC publisher has only a header for the content type.
            if keeps_name(&name) || name == "content-type" {
                wanted.push((name, value));
            } else {
                prefixed.push((format!("{HEADER_PREFIX}{name}"), value.as_str()));
            }
        }

        let mut http = HeaderMap::new();
        let mut room = HTTP_BYTES_MAX;
        for (name, value) in wanted.into_iter().chain(prefixed) {
            if let Some(rest) = room.checked_sub(name.len() + value.len())
                && http.len() < HTTP_HEADERS_MAX
                && let Ok(name) = HeaderName::try_from(name)
                && let Ok(value) = HeaderValue::from_bytes(value.trim().as_bytes())
            {
                http.entry(name).or_insert(value);
                room = rest;
            }
        }
        http
    }
}

/// Whether a header belongs to W3C Trace Context or to the binary mode of CloudEvents.
fn keeps_name(name: &str) -> bool {
    name.starts_with("ce-") || name == "traceparent" || name == "tracestate"
}

/// Clients send UTF-8, or else ISO 8859-1 (RFC 9110 §5.5).
pub(super) fn text_of(value: &HeaderValue) -> String {
    let bytes = value.as_bytes();
    std::str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}
