//! Indents a JSON payload.

use serde::de::IgnoredAny;

/// Deeper levels are not indented further, so that the result stays small.
const DEPTH_MAX: usize = 8;

/// Puts each member of an object or array on its own line. Returns `None` if the text is not JSON.
///
/// Only white space changes. Parsing and printing the value would reorder keys, drop duplicates and round numbers.
pub(crate) fn indent_json(text: &str) -> Option<String> {
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let new_line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(DEPTH_MAX)));
    let (mut indented, mut depth, mut in_string, mut is_escaped) = (String::new(), 0, false, false);
    for character in text.chars() {
        match character {
            _ if in_string => {
                in_string = is_escaped || character != '"';
                is_escaped = !is_escaped && character == '\\';
                indented.push(character);
            }
            '{' | '[' | ',' => {
                depth += usize::from(character != ',');
                indented += &format!("{character}{}", new_line(depth));
            }
            '}' | ']' => {
                depth -= 1;
                indented.truncate(indented.trim_end().len());
                let is_empty = indented.ends_with(['{', '[']);
                indented += &format!("{}{character}", if is_empty { String::new() } else { new_line(depth) });
            }
            ':' => indented += ": ",
            _ => {
                in_string = character == '"';
                indented.extend(Some(character).filter(|character| !character.is_whitespace()));
            }
        }
    }
    Some(indented)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Indenting never changes the value, and does not panic on damaged text.
    #[test]
    fn fuzz_json_payload() {
        quorate_fuzz::run!(|source, stats| {
            let value = serde_json::json!({ source.text(): [source.text(), source.number(), {}] });
            let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
            let mut bytes = value.to_string().into_bytes();
            stats.count_valid();
            assert_eq!(indent_json(&value.to_string()).and_then(|indented| parse(&indented)), Some(value));
            source.damage(&mut bytes);
            let text = String::from_utf8_lossy(&bytes);
            let indented = indent_json(&text);
            stats.count_damaged(indented.is_some());
            assert_eq!(indented.and_then(|indented| parse(&indented)), parse(&text));
        });
    }

    #[test]
    fn only_white_space_outside_of_strings_changes() {
        let indented = indent_json(r#"{"z":1.10, "a":[ ],"s":"{,\" \\"}"#).unwrap();
        assert_eq!(
            indented.lines().collect::<Vec<_>>(),
            ["{", r#"  "z": 1.10,"#, r#"  "a": [],"#, r#"  "s": "{,\" \\""#, "}"]
        );
        assert_eq!(indent_json("}{"), None);
    }
}
