//! The inputs of a form.
//!
//! A form that edits an object also carries the values that it showed. Only the fields that differ from those are changed, so the
//! form reverts no change of another user, and damages no value that a browser cannot show exactly.

use crate::view::{Params, escape_invisible};
use crate::visit::Visit;

/// One input of a form.
pub(super) struct Field {
    pub(super) name: String,
    pub(super) label: &'static str,
    pub(super) value: String,
    pub(super) hint: String,
    pub(super) input: Input,
    /// The value that counts as not edited.
    original: Option<String>,
}

pub(super) enum Input {
    Line,
    Lines,
    Password,
    /// The options, each as its value and its text.
    Choice(Vec<(String, String)>),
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
            original: None,
        }
    }

    /// A field with the [`resulting`] value of an object. `stored` is `None` if the object does not exist.
    pub(super) fn editing(
        visit: &Visit,
        name: &str,
        label: &'static str,
        stored: Option<&str>,
        default: &str,
    ) -> Self {
        Self::with_value(name, label, resulting(visit, name, stored).unwrap_or(default))
            .instead_of(stored.unwrap_or(default))
    }

    /// The field `password`. It is always empty, so that no page contains a password.
    pub(super) fn password(hint: &str) -> Self {
        Self::with_value("password", "Password", "").input(Input::Password).hint(hint)
    }

    /// Names the value that counts as not edited.
    pub(super) fn instead_of(self, original: &str) -> Self {
        Self { original: Some(original.replace("\r\n", "\n")), ..self }
    }

    pub(super) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    pub(super) fn input(self, input: Input) -> Self {
        Self { input, ..self }
    }

    /// Turns the field into a choice among these values. A stored value that is not among them stays a choice.
    pub(super) fn choice(self, values: &[&str]) -> Self {
        let stored = self.original.as_deref().filter(|original| !values.contains(original));
        let options =
            values.iter().copied().chain(stored).map(|value| (value.to_owned(), value.to_owned())).collect();

        self.input(Input::Choice(options))
    }

    /// Adds the text that a browser submits if the viewer does not edit the field.
    pub(super) fn write_original(&self, params: &mut Params) {
        let Some(original) = self.original.as_deref().map(escape_invisible) else { return };
        let has_lines = matches!(self.input, Input::Lines);

        params
            .push(&original_name(&self.name), if has_lines { original } else { original.replace('\n', "") });
    }
}

/// The text of a field, if the viewer has submitted another one than the form showed.
pub(super) fn edited<'a>(visit: &'a Visit, name: &str) -> Option<&'a str> {
    submitted(visit, name).filter(|text| text.replace("\r\n", "\n") != original(visit, name))
}

/// The value that an object has after a form: the viewer's edit, or else the stored value, or else the value that the form showed.
pub(super) fn resulting<'a>(visit: &'a Visit, name: &str, stored: Option<&'a str>) -> Option<&'a str> {
    edited(visit, name).or(stored).or(submitted(visit, name))
}

/// The text that a field had when the form was shown.
pub(super) fn original<'a>(visit: &'a Visit, name: &str) -> &'a str {
    visit.params.get(&original_name(name))
}

/// Ignores the parameters of a link, so that a crafted one cannot fill in a value.
pub(super) fn submitted<'a>(visit: &'a Visit, name: &str) -> Option<&'a str> {
    visit.params.find(name).filter(|_| visit.is_submitted)
}

fn original_name(name: &str) -> String {
    format!("old-{name}")
}
