//! The page that asks before an action is taken.

use crate::pages::{Page, Tab};
use crate::view::{Command, Fact, Sentence, TOKEN_FIELD, Url, Verdict};
use crate::visit::{Failure, Visit};
use askama::Template;

/// The effect of an action, the input that it needs, and the equivalent commands.
pub(super) struct Dialog {
    tab: Tab,
    breadcrumbs: Sentence,
    /// The page that "Back" opens.
    back: Url,
    /// The URL to which the form is sent.
    pub(super) target: Url,
    pub(super) question: String,
    pub(super) consequence: Sentence,
    pub(super) facts: Vec<Fact>,
    pub(super) fields: Vec<Field>,
    /// The index of the first field that is hidden until the viewer asks for more.
    pub(super) folded_from: Option<usize>,
    /// For a dangerous action: a description such as "name of the topic", and the text that the viewer must type.
    pub(super) typed_name: Option<(&'static str, String)>,
    /// The form changes nothing. It leads to a second dialog, which asks for the confirmation.
    pub(super) is_first_step: bool,
    pub(super) button: String,
    pub(super) commands: Vec<Command>,
}

/// One input of a form.
pub(super) struct Field {
    name: String,
    label: &'static str,
    value: String,
    hint: String,
    input: Input,
}

pub(super) enum Input {
    Line,
    Lines,
    Password,
    /// The options, each as its value and its text.
    Choice(Vec<(String, String)>),
}

#[derive(Template)]
#[template(path = "dialog.html")]
struct Form<'a> {
    dialog: &'a Dialog,
    error: Option<&'a Sentence>,
}

impl Dialog {
    /// A dialog that is opened from the page of a tab. `action` names it in the breadcrumbs and on its button.
    pub(super) fn new(visit: &Visit, tab: Tab, action: &str) -> Self {
        Self {
            tab,
            breadcrumbs: tab.link(visit).text(format!(" / {action}")),
            back: tab.url(visit),
            target: visit.url.clone(),
            question: String::new(),
            consequence: Sentence::default(),
            facts: Vec::new(),
            fields: Vec::new(),
            folded_from: None,
            typed_name: None,
            is_first_step: false,
            button: action.to_owned(),
            commands: Vec::new(),
        }
    }

    pub(super) fn of_queue(visit: &Visit, action: &str) -> Self {
        Self::of_object(visit, (Tab::Queues, "/queue"), action)
    }

    pub(super) fn of_topic(visit: &Visit, action: &str) -> Self {
        Self::of_object(visit, (Tab::Topics, "/topic"), action)
    }

    pub(super) fn of_user(visit: &Visit, action: &str) -> Self {
        Self::of_object(visit, (Tab::Access, "/user"), action)
    }

    pub(super) fn of_object(visit: &Visit, (tab, path): (Tab, &str), action: &str) -> Self {
        let back = visit.link_to(path, visit.name());
        let breadcrumbs =
            tab.link(visit).text(" / ").link(visit.name(), back.clone()).text(format!(" / {action}"));
        Self { breadcrumbs, back, ..Self::new(visit, tab, action) }
    }

    pub(super) fn asking(self, question: impl Into<String>, consequence: impl Into<Sentence>) -> Self {
        Self { question: question.into(), consequence: consequence.into(), ..self }
    }

    pub(super) fn fact(mut self, name: &str, value: impl Into<Sentence>) -> Self {
        self.facts.push(Fact::new(name, value));
        self
    }

    pub(super) fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub(super) fn command(mut self, command: Command) -> Self {
        self.commands.push(command);
        self
    }

    /// Makes the viewer type the name that the request is about. `description` says what kind of name it is.
    pub(super) fn dangerous(
        self,
        visit: &Visit,
        description: &'static str,
        button: impl Into<String>,
    ) -> Self {
        Self { typed_name: Some((description, visit.name().to_owned())), button: button.into(), ..self }
    }

    pub(super) fn into_page(self, error: Option<&Sentence>) -> Result<Page, Failure> {
        let verdict = Verdict::new(self.breadcrumbs.clone(), self.question.clone(), self.consequence.clone());
        Ok(Page { tab: Some(self.tab), ..Page::new(verdict, &Form { dialog: &self, error })? })
    }
}

impl Field {
    /// A field for one line of text. It keeps the viewer's input if the form is shown again, and otherwise has `default`.
    pub(super) fn new(visit: &Visit, name: &str, label: &'static str, default: &str) -> Self {
        Self::with_value(name, label, visit.params.find(name).unwrap_or(default))
    }

    /// A field for one line of text that has this value.
    pub(super) fn with_value(name: &str, label: &'static str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            label,
            // Browsers send CR LF, and a page would show the CR as text.
            value: value.replace("\r\n", "\n"),
            hint: String::new(),
            input: Input::Line,
        }
    }

    /// The field `password`. It is always empty, so that no page contains a password.
    pub(super) fn password(hint: &str) -> Self {
        Self::with_value("password", "Password", "").input(Input::Password).hint(hint)
    }

    pub(super) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    pub(super) fn input(self, input: Input) -> Self {
        Self { input, ..self }
    }

    /// Turns the field into a choice among these values.
    pub(super) fn choice(self, values: &[&str]) -> Self {
        self.input(Input::Choice(
            values.iter().map(|value| ((*value).to_owned(), (*value).to_owned())).collect(),
        ))
    }
}
