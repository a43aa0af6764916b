//! The name that a client gives itself, for lists of connections and consumers.

/// The key of the gRPC metadata that carries the name.
pub const CLIENT_NAME_KEY: &str = "quorate-client-name";

/// Clients choose their names, and a page of a list must stay small.
pub const CLIENT_NAME_BYTES_MAX: usize = 255;

/// Cuts a client's name to [`CLIENT_NAME_BYTES_MAX`], and makes it safe to show on a terminal.
pub fn sanitize_client_name(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);

    name[..name.floor_char_boundary(CLIENT_NAME_BYTES_MAX)].replace(is_control, " ")
}

/// Whether a terminal would act on a character instead of showing it. This includes changes of the direction of text.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_short_and_printable() {
        assert_eq!(sanitize_client_name(b"a\x1b[2J"), "a [2J");
        assert_eq!(sanitize_client_name("a\u{202e}b".as_bytes()), "a b");
        assert_eq!(sanitize_client_name(&[0xff; 1_000]).len(), CLIENT_NAME_BYTES_MAX);
    }
}
