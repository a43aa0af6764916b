//! Helps with a mistyped name by showing the names that exist.

/// Maximum number of names to list. A longer list does not fit into one line of an error message.
const LISTED_MAX: usize = 8;

/// Returns the existing name that `typed` is most likely a misspelling of, or `None` if no name is similar.
pub(crate) fn closest<'a>(typed: &str, existing: &'a [String]) -> Option<&'a str> {
    let typed = typed.to_lowercase();
    // One edit for every three characters, as in the suggestions of rustc.
    let edits_max = (typed.chars().count() / 3).max(1);
    let edits =
        existing.iter().map(|name| (strsim::osa_distance(&typed, &name.to_lowercase()), name.as_str()));
    edits.filter(|(edits, _)| *edits <= edits_max).min().map(|(_, name)| name)
}

/// Suggests the closest name, or lists the existing ones. `kind` is a noun such as "topic".
pub(crate) fn alternatives(kind: &str, typed: &str, existing: &[String]) -> String {
    if let Some(name) = closest(typed, existing) {
        return format!("did you mean `{name}`?");
    }
    if existing.is_empty() {
        return format!("there are no {kind}s");
    }
    let listed: Vec<String> = existing.iter().take(LISTED_MAX).map(|name| format!("`{name}`")).collect();
    match existing.len() - listed.len() {
        0 => format!("existing {kind}s: {}", listed.join(", ")),
        more => format!("existing {kind}s: {} and {more} more", listed.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_name_is_suggested_and_other_names_are_listed() {
        let existing = ["audit".to_owned(), "orders".to_owned()];
        for typed in ["odrers", "order", "ORDERS"] {
            assert_eq!(alternatives("topic", typed, &existing), "did you mean `orders`?");
        }
        assert_eq!(alternatives("topic", "nope", &existing), "existing topics: `audit`, `orders`");
        assert_eq!(alternatives("topic", "nope", &[]), "there are no topics");
        let many: Vec<String> = (0..20).map(|number| format!("t{number}")).collect();
        assert!(alternatives("topic", "nope", &many).ends_with("`t7` and 12 more"));
    }
}
