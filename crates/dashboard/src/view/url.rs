//! The parameters of requests, and URLs within the dashboard.

use std::fmt::{self, Display};
use std::str::FromStr;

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
        self.get(name).trim().parse().ok()
    }
}

/// A path with a query string. The names of topics and queues go into the query string, never into the path,
/// where a browser would interpret `/` and `..`.
#[derive(Clone, Debug)]
pub(crate) struct Url {
    path: String,
    params: Params,
}

impl Url {
    pub(crate) fn new(path: &str, params: Params) -> Self {
        Self { path: path.to_owned(), params }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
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
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.params.0).finish();
        write!(f, "{}{}{query}", self.path, if query.is_empty() { "" } else { "?" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_a_round_trip() {
        let name = "../a b&c=d#é\u{202e}";
        let url = Url::new("/topic", Params::default()).with("name", name).with("after", "").to_string();
        let params = Params::default().append(url.strip_prefix("/topic?").unwrap().as_bytes());
        assert_eq!((params.get("name"), params.find("after")), (name, None));
    }
}
