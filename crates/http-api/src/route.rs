//! The paths of the API.

use crate::problem::Problem;
use axum::http::Method;
use percent_encoding::percent_decode_str;
use quorate_types::{QueueName, Refusal, TopicName};
use quorate_wire as wire;

/// The target of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The OpenAPI description.
    Description,
    /// An action on the messages of a virtual host.
    Messages { vhost: String, action: Action },
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Publish(TopicName),
    Pull(QueueName),
    Settle(QueueName),
}

impl Route {
    pub(crate) fn parse(method: &Method, path: &str) -> Result<Self, Problem> {
        let segments: Vec<&str> = path.split('/').skip(2).collect();
        let (vhost, kind, name, verb) = match segments[..] {
            ["openapi.json"] if method == Method::GET || method == Method::HEAD => {
                return Ok(Self::Description);
            }
            ["openapi.json"] => return Err(Problem::WrongMethod { allowed: "GET, HEAD" }),
            ["vhosts", vhost, kind, name, verb] if !vhost.is_empty() && !name.is_empty() => {
                (vhost, kind, name, verb)
            }
            _ => return Err(Problem::UnknownPath),
        };

        let action = match (kind, verb) {
            ("topics", "messages") => Action::Publish(wire::topic(&unescape(name)?)?),
            ("queues", "pull") => Action::Pull(wire::queue(&unescape(name)?)?),
            ("queues", "settle") => Action::Settle(wire::queue(&unescape(name)?)?),
            _ => return Err(Problem::UnknownPath),
        };
        if method != Method::POST {
            return Err(Problem::WrongMethod { allowed: "POST" });
        }
        Ok(Self::Messages { vhost: unescape(vhost)?, action })
    }
}

fn unescape(segment: &str) -> Result<String, Refusal> {
    let text = percent_decode_str(segment).decode_utf8();
    text.map(String::from).map_err(|_| Refusal::invalid("the path must be UTF-8 text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_contain_escaped_slashes() {
        let route = Route::parse(&Method::POST, "/v1/vhosts/a%2Fb/queues/c%20d%2F/pull");

        let action = Action::Pull("c d/".parse().unwrap());
        assert_eq!(route, Ok(Route::Messages { vhost: "a/b".to_owned(), action }));
    }

    #[test]
    fn every_reference_of_the_description_has_a_target() {
        let text = include_str!("openapi.json");
        let description: serde_json::Value = serde_json::from_str(text).unwrap();

        for reference in text.split('"').filter(|string| string.starts_with("#/")) {
            assert!(description.pointer(&reference[1..]).is_some(), "{reference}");
        }
    }

    #[test]
    fn every_described_operation_has_a_route_and_no_other_method() {
        let description: serde_json::Value = serde_json::from_str(include_str!("openapi.json")).unwrap();
        let paths = description["paths"].as_object().unwrap();

        assert_eq!(paths.len(), 3);
        for path in paths.keys() {
            assert!(Route::parse(&Method::POST, path).is_ok(), "{path}");
            assert_eq!(Route::parse(&Method::GET, path), Err(Problem::WrongMethod { allowed: "POST" }));
            assert_eq!(Route::parse(&Method::POST, &format!("{path}/more")), Err(Problem::UnknownPath));
        }
    }
}
