//! Sentences that contain links, names and code.

use super::{Url, shorten};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_types::HIDDEN_NAME;

/// One or more sentences. They are built from plain text, which is escaped when they are rendered.
#[derive(Clone, Debug, Default, Template)]
#[template(path = "parts/sentence.html")]
pub(crate) struct Sentence {
    spans: Vec<(Style, String)>,
}

#[derive(Clone, Debug)]
enum Style {
    Plain,
    Name,
    Code,
    Link(Url),
}

impl HtmlSafe for Sentence {}

impl Sentence {
    /// Converts a message of the node, such as "run `quorate redrive`", to a sentence.
    pub(crate) fn from_message(message: &str) -> Self {
        let mut characters = message.chars();
        let first = characters.next().into_iter().flat_map(char::to_uppercase);
        let text: String = first.chain(characters).chain((!message.ends_with('.')).then_some('.')).collect();
        let styles = [Style::Plain, Style::Code].into_iter().cycle();
        Self { spans: styles.zip(text.split('`').map(str::to_owned)).collect() }
    }

    pub(crate) fn text(self, text: impl Into<String>) -> Self {
        self.push(Style::Plain, text.into())
    }

    /// Appends a name in bold, shortened if it is long.
    pub(crate) fn name(self, name: &str) -> Self {
        self.push(Style::Name, shorten(name))
    }

    pub(crate) fn code(self, code: impl Into<String>) -> Self {
        self.push(Style::Code, code.into())
    }

    /// Appends a link, whose text is shortened if it is long. A hidden name has no page, so it stays plain text.
    pub(crate) fn link(self, text: &str, url: Url) -> Self {
        let style = if text == HIDDEN_NAME { Style::Plain } else { Style::Link(url) };

        self.push(style, shorten(text))
    }

    pub(crate) fn then(mut self, other: Self) -> Self {
        self.spans.extend(other.spans);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The text without its markup.
    pub(crate) fn plain(&self) -> String {
        self.spans.iter().map(|(_, text)| text.as_str()).collect()
    }

    fn push(mut self, style: Style, text: String) -> Self {
        self.spans.push((style, text));
        self
    }
}

impl<T: Into<String>> From<T> for Sentence {
    fn from(text: T) -> Self {
        Self::default().text(text)
    }
}

/// Joins items as "a, b and c".
pub(crate) fn join_with_and(items: impl IntoIterator<Item: ToString>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_span_is_escaped() {
        let url = crate::view::Root::default().url("/").with("name", "\"><i>");
        let html = Sentence::from("<i>").name("<i>").code("<i>").link("<i>", url).to_string();
        assert!(!html.contains("<i>"), "{html}");
    }

    #[test]
    fn message_of_the_node_becomes_a_sentence() {
        let html = Sentence::from_message("run `quorate redrive` again").to_string();
        assert_eq!(html, "Run <code>quorate redrive</code> again.");
    }
}
