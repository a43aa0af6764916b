//! Makes text from other users safe to show on a terminal.
//!
//! A terminal executes control characters: they can change its title, write to the clipboard, or overwrite earlier
//! lines. Characters are escaped as in JSON strings, so JSON output keeps its meaning. Bytes that are not UTF-8, which
//! JSON never contains, become `\xNN`.

use quorate_client::is_control;
use std::fmt::Write;

/// Escapes control characters, except line feeds and tabs, and bytes that are not UTF-8.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    // Writing to a string cannot fail.
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\t' => escaped.push(character),
                '\r' => escaped.push_str("\\r"),
                _ if is_control(character) => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
                _ => escaped.push(character),
            }
        }
        for byte in chunk.invalid() {
            _ = write!(escaped, "\\x{byte:02x}");
        }
    }
    escaped
}

/// Like [`escape`], and also escapes line feeds, so that the text cannot pose as further lines of output.
pub(crate) fn escape_line(text: &str) -> String {
    escape(text.as_bytes()).replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        let text = "\x1b[31m\x07\x7f\u{9b}\u{202e}\u{2066}\r\n\tné 日本";
        assert_eq!(escape(text.as_bytes()), "\\u001b[31m\\u0007\\u007f\\u009b\\u202e\\u2066\\r\n\tné 日本");
        assert_eq!(escape(b"a\x9b2J"), "a\\x9b2J");
        assert_eq!(escape_line("a\nb"), "a\\nb");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({ "payload": "\x1b\x7f\u{9b}\u{202e}\\\r" });
        let escaped = escape(value.to_string().as_bytes());
        assert!(escaped.chars().all(|character| character.is_ascii_graphic()), "{escaped}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }
}
