//! Reads the text files that users supply, such as passwords, keys and definitions.
//!
//! Editors and shells on Windows begin a file with a byte order mark, and some write UTF-16. Every text file passes through
//! [`reader`], so that such a file gives the same result as a clean one.

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Removes a byte order mark, and converts the rest to UTF-8 if it is the mark of UTF-16. All other bytes pass unchanged.
///
/// The first read waits for three bytes, so do not pass a terminal.
pub fn reader<R: Read>(source: R) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// Reads the whole text of `source`.
///
/// # Errors
/// The error of `source`, or that of [`into_string`].
pub fn read_from(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader(source).read_to_end(&mut bytes)?;

    into_string(bytes)
}

/// Reads the whole text of a file.
///
/// # Errors
/// As [`read_from`].
pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Like [`read`], without blocking the runtime.
///
/// # Errors
/// As [`read_from`].
pub async fn read_async(path: &Path) -> io::Result<String> {
    read_from(tokio::fs::read(path).await?.as_slice())
}

/// Checks that the output of a [`reader`] is UTF-8.
///
/// # Errors
/// [`ErrorKind::InvalidData`] with the number of the first invalid line. It quotes nothing, because the text may be a secret.
pub fn into_string(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();

        io::Error::new(
            ErrorKind::InvalidData,
            format!("line {line} is not valid UTF-8: save the file as UTF-8"),
        )
    })
}

/// The existing password or key in the text of a file.
pub fn secret(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

/// The new password in the text of a file.
///
/// # Errors
/// [`ErrorKind::InvalidData`] if it has white space at either end, apart from one final line end. The user would not type that.
pub fn new_password(text: &str) -> io::Result<&str> {
    let line = text.strip_suffix('\n').unwrap_or(text);
    let password = line.strip_suffix('\r').unwrap_or(line);

    if password.trim() != password {
        let problem =
            "the password begins or ends with white space: remove the spaces and empty lines around it";
        return Err(io::Error::new(ErrorKind::InvalidData, problem));
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "grün 🌱\r\nblue\n";

    #[test]
    fn mark_selects_the_encoding_and_is_removed() {
        let marked = format!("\u{feff}{TEXT}");
        let little_endian = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        let big_endian = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_be_bytes));

        for bytes in [TEXT.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
            assert_eq!(read_from(bytes).unwrap(), TEXT);
        }
    }

    #[test]
    fn bytes_without_a_mark_are_never_replaced() {
        for bytes in [&b""[..], b"\xff", b"\xef\xbb", b"gr\xfcn\0\xff\xfe\xef\xbb\xbf"] {
            let mut passed = Vec::new();
            reader(bytes).read_to_end(&mut passed).unwrap();

            assert_eq!(passed, bytes);
        }
    }

    #[test]
    fn invalid_utf8_is_refused_with_its_line() {
        for bytes in [&b"blue\ngr\xfcn"[..], b"\xef\xbb\xbfblue\ngr\xfcn"] {
            assert!(read_from(bytes).unwrap_err().to_string().starts_with("line 2 is not valid UTF-8"));
        }
    }

    #[test]
    fn new_password_may_have_only_a_line_end_around_it() {
        for text in ["two words", "two words\n", "two words\r\n"] {
            assert_eq!(new_password(text).unwrap(), "two words");
        }
        for text in ["word \n", "word\t", " word", "\nword", "word\n\n", "word\r\n\r\n", "word\u{a0}"] {
            assert!(new_password(text).is_err(), "{text:?}");
        }
    }
}
