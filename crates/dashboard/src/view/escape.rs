//! Makes text from clients safe to show. The templates escape HTML. This module handles the characters that a browser
//! would hide, or that would change the order of the text around them.

use quorate_client::syntax::is_invisible;

/// Longer names are shortened in sentences.
const NAME_CHARS_MAX: usize = 40;
/// A list shows this much of a payload.
const PREVIEW_CHARS_MAX: usize = 120;

/// Replaces invisible characters with escapes such as `\u{202e}`. Line feeds and tabs stay.
///
/// Every page passes through this function as a whole, so a template cannot forget it.
pub(crate) fn escape_invisible(text: &str) -> String {
    let must_escape = |character| !matches!(character, ' '..='~' | '\n' | '\t') && is_invisible(character);
    let (mut escaped, mut copied) = (String::with_capacity(text.len()), 0);
    for (index, found) in text.match_indices(must_escape) {
        escaped.push_str(&text[copied..index]);
        escaped.extend(found.escape_unicode());
        copied = index + found.len();
    }
    escaped + &text[copied..]
}

/// Converts up to `chars_max` characters of `bytes` to text. Bytes that are not UTF-8 become escapes such as `\xff`, and
/// an ellipsis marks a cut.
pub(crate) fn printable(bytes: &[u8], chars_max: usize) -> String {
    // One more character than is shown, at four bytes each, is enough to notice a cut.
    let start = &bytes[..bytes.len().min((chars_max + 1) * 4)];
    let mut characters = start
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().escape_ascii().map(char::from)));
    let text: String = characters.by_ref().take(chars_max).collect();
    if characters.next().is_some() { text + "…" } else { text }
}

/// The start of a payload, key or header value, on one line.
pub(crate) fn preview(bytes: &[u8]) -> String {
    printable(bytes, PREVIEW_CHARS_MAX).replace('\n', "\\n").replace('\t', "\\t")
}

/// Shortens a long name in the middle, because generated names often differ only at the end.
pub(crate) fn shorten(name: &str) -> String {
    let (count, half) = (name.chars().count(), NAME_CHARS_MAX / 2);
    if count <= NAME_CHARS_MAX {
        return name.to_owned();
    }
    name.chars().take(half - 1).chain(['…']).chain(name.chars().skip(count - half)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_direction_characters_become_escapes() {
        let escaped = escape_invisible("a\u{202e}b\0\r\u{1b}\u{2066}\u{200b}\n\té 日本");
        assert_eq!(escaped, "a\\u{202e}b\\u{0}\\u{d}\\u{1b}\\u{2066}\\u{200b}\n\té 日本");
    }

    #[test]
    fn preview_is_one_short_line() {
        assert_eq!(preview(b"a\nb\xff"), "a\\nb\\xff");
        assert_eq!(preview("🦀".repeat(120).as_bytes()), "🦀".repeat(120));
        assert_eq!(preview("🦀".repeat(121).as_bytes()), "🦀".repeat(120) + "…");
    }

    #[test]
    fn long_name_keeps_both_ends() {
        let shortened = shorten(&format!("start{}end", "x".repeat(100)));
        assert_eq!(shortened.chars().count(), NAME_CHARS_MAX);
        assert!(shortened.starts_with("start") && shortened.ends_with("end"));
    }
}
