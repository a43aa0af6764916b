//! The parts that several pages share. A part that renders itself has a template in `templates/parts`.

use super::{Count, Sentence, Sparkline, Url};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_topology::{Declaration, Family, Source};

/// The hidden field that every form with `method="post"` contains. Pages are shared among viewers, so the server fills in each
/// viewer's token just before it sends a page. Text from clients cannot produce this string, because it is escaped.
pub(crate) const TOKEN_FIELD: &str = r#"<input type="hidden" name="token" value="">"#;

/// How urgent a state is. `Warning` and `Bad` each have their own colour and shape. `Fine` has neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    #[default]
    Fine,
    Warning,
    Bad,
}

impl Level {
    /// Returns this level if `condition` is true, and otherwise [`Level::Fine`].
    pub(crate) fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::Fine }
    }

    /// The CSS class for the colour.
    pub(crate) fn colour(self) -> &'static str {
        match self {
            Self::Fine => "",
            Self::Warning => "warn",
            Self::Bad => "bad",
        }
    }

    /// The CSS classes for the colour and the shape.
    pub(crate) fn state(self) -> &'static str {
        match self {
            Self::Fine => "",
            Self::Warning => "warn state",
            Self::Bad => "bad state",
        }
    }
}

/// The top of a page: its question, the answer, and the evidence for the answer.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) question: Sentence,
    /// Empty if the banner of an outage is the answer.
    pub(crate) answer: Sentence,
    pub(crate) evidence: Sentence,
    pub(crate) buttons: Vec<Button>,
}

impl Verdict {
    pub(crate) fn new(
        question: impl Into<Sentence>,
        answer: impl Into<Sentence>,
        evidence: impl Into<Sentence>,
    ) -> Self {
        Self {
            question: question.into(),
            answer: answer.into(),
            evidence: evidence.into(),
            buttons: Vec::new(),
        }
    }
}

/// A link that looks like a button, or a form with one button.
#[derive(Clone, Debug, Template)]
#[template(path = "parts/button.html")]
pub(crate) struct Button {
    label: String,
    /// Tells a screen reader what the button refers to, if several have the same label.
    object: String,
    url: Url,
    posts: bool,
    is_primary: bool,
}

impl Button {
    /// A button that opens a page.
    pub(crate) fn link(label: impl Into<String>, url: Url) -> Self {
        Self { label: label.into(), object: String::new(), url, posts: false, is_primary: false }
    }

    /// A button that makes a change at once.
    pub(crate) fn post(label: impl Into<String>, url: Url) -> Self {
        Self { posts: true, ..Self::link(label, url) }
    }

    pub(crate) fn primary(self) -> Self {
        Self { is_primary: true, ..self }
    }

    /// Adds the words that only a screen reader speaks.
    pub(crate) fn about(self, object: impl Into<String>) -> Self {
        Self { object: object.into(), ..self }
    }
}

/// A problem or a piece of advice: one fact, its explanation, and at most one button.
#[derive(Debug, Template)]
#[template(path = "parts/advice.html")]
pub(crate) struct Advice {
    pub(crate) level: Level,
    pub(crate) fact: Sentence,
    pub(crate) explanation: Sentence,
    pub(crate) button: Option<Button>,
}

impl Advice {
    pub(crate) fn new(fact: impl Into<Sentence>, explanation: impl Into<Sentence>) -> Self {
        Self { level: Level::Fine, fact: fact.into(), explanation: explanation.into(), button: None }
    }

    pub(crate) fn level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    pub(crate) fn button(self, button: impl Into<Option<Button>>) -> Self {
        Self { button: button.into(), ..self }
    }
}

/// One entry of a list of facts.
#[derive(Debug, Template)]
#[template(path = "parts/fact.html")]
pub(crate) struct Fact {
    name: String,
    value: Sentence,
    note: String,
}

impl Fact {
    pub(crate) fn new(name: impl Into<String>, value: impl Into<Sentence>) -> Self {
        Self { name: name.into(), value: value.into(), note: String::new() }
    }

    /// The policies of a topic or a queue, the settings that were given or that depend on its type, and its annotations.
    pub(crate) fn settings(declaration: &Declaration, family: Family, policies: &[String]) -> Vec<Self> {
        let mut facts =
            Vec::from_iter(policies.iter().map(|name| Self::new("Policy", Sentence::default().code(name))));

        for shown in declaration.shown(family) {
            let is_notable = shown.setting.format(&shown.value) != shown.setting.default;
            if shown.source != Source::Default || is_notable {
                facts.push(Self::new(shown.setting.key, shown.to_string()));
            }
        }
        for (name, text) in declaration.current.annotations() {
            facts.push(
                Self::new("Annotation", Sentence::default().code(format!("{name}={text}")))
                    .note(declaration.remark_on_annotation(family, name)),
            );
        }
        facts
    }

    pub(crate) fn note(self, note: impl Into<String>) -> Self {
        Self { note: note.into(), ..self }
    }
}

/// A large figure with a note and its history.
#[derive(Debug, Default, Template)]
#[template(path = "parts/figure.html")]
pub(crate) struct Figure {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    pub(crate) unit: &'static str,
    pub(crate) note: String,
    /// The level of a bad figure, and the page on which it can be fixed.
    pub(crate) alert: Option<(Level, Url)>,
    pub(crate) history: Option<Sparkline>,
}

/// The position of a page in a long list, with links to the next and the first page.
#[derive(Debug, Template)]
#[template(path = "parts/pager.html")]
pub(crate) struct Pager {
    /// Empty if the whole list fits on one page.
    position: String,
    next: Option<Url>,
    next_rows: u64,
    first: Option<Url>,
}

impl Pager {
    /// Rows on one page of a list.
    pub(crate) const ROWS: u32 = 50;

    /// `url` is the current page, and `names` are its rows. The last name becomes the parameter `after` of the next
    /// page. `skipped` of the `total` rows are on earlier pages.
    pub(crate) fn new<'a>(
        url: Url,
        names: impl Iterator<Item = &'a str>,
        (skipped, total): (u64, u64),
        noun: &str,
    ) -> Self {
        let (end, last) = names.fold((skipped, ""), |(end, _), name| (end + 1, name));
        let position = format!("{} to {} of {}", (skipped + 1).grouped(), end.grouped(), total.counted(noun));
        Self {
            position: if end > skipped && end - skipped < total { position } else { String::new() },
            next: (end < total).then(|| url.clone().with("after", last)),
            next_rows: total.saturating_sub(end).min(end - skipped),
            first: (skipped > 0).then(|| url.with("after", "")),
        }
    }
}

impl HtmlSafe for Button {}
impl HtmlSafe for Advice {}
impl HtmlSafe for Fact {}
impl HtmlSafe for Figure {}
impl HtmlSafe for Pager {}
