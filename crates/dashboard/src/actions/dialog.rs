//! The page that asks before an action is taken.

use super::field::{Field, Input, submitted};
use super::preview::{Preview, hash};
use crate::pages::{Page, Tab};
use crate::view::{Command, Fact, Params, Sentence, TOKEN_FIELD, Url, Verdict};
use crate::visit::{Failure, Visit};
use askama::Template;
use std::fmt::Debug;

/// The effect of an action, the input that it needs, and the equivalent commands.
pub(super) struct Dialog {
    tab: Tab,
    breadcrumbs: Sentence,
    /// The page that "Back" opens.
    pub(super) back: Url,
    /// The URL to which the form is sent.
    pub(super) target: Url,
    pub(super) question: String,
    pub(super) consequence: Sentence,
    pub(super) facts: Vec<Fact>,
    pub(super) fields: Vec<Field>,
    /// The index of the first field that is hidden until the viewer asks for more.
    pub(super) folded_from: Option<usize>,
    /// For a dangerous action: a description such as "name of the topic", and the text that the viewer must type.
    typed_name: Option<(&'static str, String)>,
    /// The effect that the action would have now.
    preview: Preview,
    /// The action runs only if the viewer has seen this dialog, and not only an earlier form.
    is_confirmation: bool,
    /// The label of the checkbox that lets the preview grow.
    pub(super) later_label: &'static str,
    /// Why the submitted input cannot be used.
    refusal: Option<Failure>,
    /// Parameters that the form submits without showing them.
    pub(super) carried: Params,
    /// The form changes nothing. It leads to a second dialog, which asks for the confirmation.
    pub(super) is_first_step: bool,
    pub(super) button: String,
    pub(super) commands: Vec<Command>,
}

#[derive(Template)]
#[template(path = "dialog.html")]
struct Form<'a> {
    dialog: &'a Dialog,
    error: Option<&'a Sentence>,
    /// Whether the checkbox that includes later messages is ticked. `None` if it is not offered.
    includes_later: Option<bool>,
}

impl Dialog {
    /// A dialog that is opened from the page of a tab. `action` names it in the breadcrumbs and, by default, on its button.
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
            preview: Preview::default(),
            is_confirmation: false,
            later_label: "Include later messages, however many arrive until I confirm",
            refusal: None,
            carried: Params::default(),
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

    pub(super) fn button(self, label: impl Into<String>) -> Self {
        Self { button: label.into(), ..self }
    }

    /// Turns the dialog into a form that only leads to the next dialog of the same action.
    pub(super) fn first_step(self) -> Self {
        Self { is_first_step: true, ..self.button("Continue") }
    }

    /// Makes the dialog a confirmation of `preview`.
    pub(super) fn confirming(self, preview: Preview) -> Self {
        Self { is_confirmation: true, ..self.about(preview) }
    }

    /// Sets the preview of a form that needs a confirmation only if it has a [warning](Self::warning).
    pub(super) fn about(self, preview: Preview) -> Self {
        Self { preview, ..self }
    }

    /// Refuses the form if the object that it edits has changed since it was opened. It is then shown again, with the viewer's edits.
    pub(super) fn editing(mut self, visit: &Visit, stored: &impl Debug) -> Self {
        let current = hash(stored);
        self.carried.push("opened", &current);

        match submitted(visit, "opened") {
            Some(opened) if opened != current => self.refusing(Failure::Changed),
            _ => self,
        }
    }

    /// Makes the viewer confirm the submitted input. The first warning is the question, and later ones are listed below it.
    pub(super) fn warning(self, question: impl Into<String>, consequence: impl Into<Sentence>) -> Self {
        if self.is_confirmation {
            return self.fact("Warning", consequence);
        }
        Self { is_confirmation: true, ..self.asking(question, consequence) }
    }

    /// Once there is a warning, carries the fields instead of showing them, so that the viewer confirms exactly the input that was
    /// checked. `edits` are shown in their place.
    pub(super) fn with_fixed_input<'a>(mut self, edits: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        if !self.is_confirmation {
            return self;
        }

        for field in std::mem::take(&mut self.fields) {
            field.write_original(&mut self.carried);
            self.carried.push(&field.name, &field.value);
        }
        self.facts.extend(edits.into_iter().map(|(name, value)| Fact::new(name, value)));
        Self { folded_from: None, ..self }
    }

    /// Keeps the action from running. The form is then shown again, with this error.
    pub(super) fn refusing(self, refusal: Failure) -> Self {
        Self { refusal: Some(refusal), ..self }
    }

    /// Makes the viewer type the name that the request is about. `description` says what kind of name it is.
    pub(super) fn dangerous(
        self,
        visit: &Visit,
        description: &'static str,
        button: impl Into<String>,
    ) -> Self {
        let typed_name = Some((description, visit.name().trim().to_owned()));

        Self { typed_name, is_confirmation: true, ..self.button(button) }
    }

    /// Checks that the submitted form has confirmed all that this dialog, which is newer, would ask.
    pub(super) fn check_confirmed(self, visit: &Visit) -> Result<(), Failure> {
        if let Some(refusal) = self.refusal {
            return Err(refusal);
        }

        match Preview::read(&visit.params) {
            _ if self.is_first_step => return Err(Failure::Unconfirmed),
            None if self.is_confirmation => return Err(Failure::Unconfirmed),
            None => {}
            Some(shown) => self.preview.check_against(&shown, includes_later(visit))?,
        }

        match (self.typed_name, visit.params.find("confirm")) {
            (Some(_), None) => Err(Failure::Unconfirmed),
            (Some((_, name)), Some(typed)) if typed.trim() != name => {
                Err(Failure::invalid(format!("nothing was changed: what you typed is not \"{name}\"")))
            }
            _ => Ok(()),
        }
    }

    /// After a preview `has_grown`, the dialog offers to include later messages. A queue that keeps growing could otherwise never be changed.
    pub(super) fn into_page(
        mut self,
        visit: &Visit,
        error: Option<&Sentence>,
        has_grown: bool,
    ) -> Result<Page, Failure> {
        self.fields.iter().for_each(|field| field.write_original(&mut self.carried));
        if self.is_confirmation {
            self.preview.write(&mut self.carried);
        }

        let is_ticked = includes_later(visit);
        let includes_later = (self.is_confirmation && (has_grown || is_ticked)).then_some(is_ticked);
        let verdict = Verdict::new(self.breadcrumbs.clone(), self.question.clone(), self.consequence.clone());
        Ok(Page {
            tab: Some(self.tab),
            ..Page::new(verdict, &Form { dialog: &self, error, includes_later })?
        })
    }
}

/// Whether the viewer has ticked the checkbox that lets the preview grow.
pub(super) fn includes_later(visit: &Visit) -> bool {
    visit.params.find("later").is_some()
}
