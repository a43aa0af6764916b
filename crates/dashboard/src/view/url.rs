//! The parameters of requests, and URLs within the dashboard.

use super::numbers::without_grouping;
use std::fmt::{self, Display};
use std::str::FromStr;
use std::sync::Arc;

/// Further parameters of a query string or a form are ignored. The largest form, a list of dead letters with one
/// checkbox each, has far fewer.
const PARAMS_MAX: usize = 2_000;

/// The names and values of a query string or a form, in order. A name may occur more than once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// Appends the parameters of a query string or a form body.
    pub(crate) fn append(mut self, encoded: &[u8]) -> Self {
        self.0.extend(form_urlencoded::parse(encoded).into_owned().take(PARAMS_MAX));
        self
    }

    pub(crate) fn push(&mut self, name: &str, value: impl Display) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    /// The inverse of [`Params::append`].
    pub(crate) fn encode(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.0).finish()
    }

    pub(crate) fn without(mut self, name: &str) -> Self {
        self.0.retain(|(other, _)| other != name);
        self
    }

    /// The last value of a parameter, or `None` if it is absent.
    pub(crate) fn find(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The last value of a parameter. Empty if it is absent.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    /// The last value of a parameter. `None` if it is absent or blank.
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        self.find(name).filter(|value| !value.trim().is_empty())
    }

    /// All values of a parameter.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The value of a parameter as a number. `None` if it is absent or not a number.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        without_grouping(self.get(name).trim()).parse().ok()
    }
}

/// The path below which browsers reach the dashboard, such as `/quorate`. Empty without a reverse proxy that adds one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Root(Arc<str>);

impl Root {
    pub(crate) fn new(path: &str) -> Self {
        Self(path.into())
    }

    /// The URL of a route, such as `/queues`.
    pub(crate) fn url(&self, path: &str) -> Url {
        Url { root: self.clone(), path: path.to_owned(), params: Params::default() }
    }
}

impl Display for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A route with a query string. The names of topics and queues go into the query string, never into the path,
/// where a browser would interpret `/` and `..`.
#[derive(Clone, Debug)]
pub(crate) struct Url {
    root: Root,
    path: String,
    params: Params,
}

impl Url {
    pub(crate) fn root(&self) -> &Root {
        &self.root
    }

    /// The path of the route, without the root.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// The URL without its parameters, for a form that supplies them.
    pub(crate) fn without_params(&self) -> Self {
        self.root.url(&self.path)
    }

    pub(crate) fn params(&self) -> &Params {
        &self.params
    }

    /// Replaces all parameters.
    pub(crate) fn with_params(self, params: Params) -> Self {
        Self { params, ..self }
    }

    /// The parameters, for a form that sends them as hidden fields.
    pub(crate) fn pairs(&self) -> &[(String, String)] {
        &self.params.0
    }

    /// Sets a parameter. An empty value removes it.
    pub(crate) fn with(self, name: &str, value: impl Display) -> Self {
        self.with_all(name, Some(value.to_string()).filter(|value| !value.is_empty()))
    }

    /// Replaces all values of a parameter.
    pub(crate) fn with_all(mut self, name: &str, values: impl IntoIterator<Item: Display>) -> Self {
        self.params = self.params.without(name);
        self.params.0.extend(values.into_iter().map(|value| (name.to_owned(), value.to_string())));
        self
    }
}

impl Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let query = self.params.encode();
        write!(f, "{}{}{}{query}", self.root, self.path, if query.is_empty() { "" } else { "?" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_a_round_trip() {
        let name = "../a b&c=d#é\u{202e}";
        let url = Root::new("/ops").url("/topic").with("name", name).with("after", "").to_string();
        let params = Params::default().append(url.strip_prefix("/ops/topic?").unwrap().as_bytes());
        assert_eq!((params.get("name"), params.find("after")), (name, None));
    }
}
