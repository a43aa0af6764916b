//! Selects the names that contain a text.

/// The text that a user has typed to shorten a list. An empty text matches every name.
#[derive(Clone, Debug, Default)]
pub struct TextFilter {
    /// In lower case if `ignores_case` is set.
    text: String,
    ignores_case: bool,
}

impl TextFilter {
    /// A filter for `text`.
    pub fn new(text: &str, ignores_case: bool) -> Self {
        Self {
            text: if ignores_case { text.to_lowercase() } else { text.to_owned() },
            ignores_case: ignores_case && !text.is_empty(),
        }
    }

    /// A filter for `text` in upper or lower case.
    pub fn in_any_case(text: &str) -> Self {
        Self::new(text, true)
    }

    /// Whether `name` contains the text.
    pub fn matches(&self, name: &str) -> bool {
        if self.ignores_case { name.to_lowercase().contains(&self.text) } else { name.contains(&self.text) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_is_ignored_only_on_request() {
        assert!(TextFilter::in_any_case("ÄRger").matches("viel-ärGER"));
        assert!(!TextFilter::in_any_case("orders").matches("order"));
        assert!(!TextFilter::new("Orders", false).matches("orders"));
    }
}
