//! Compares the encoders and decoders with the samples that releases have written to `tests/frozen/VERSION/formats`.

use crate::{folder_to_freeze, frozen_releases};
use std::fs;
use std::io::{self, ErrorKind};

/// The folder of the samples, within the folder of a release.
const FOLDER: &str = "formats";

/// Defines the tests that keep a released format unchanged. `write` returns the bytes of a fixed sample. `read` receives the bytes
/// that a release has written, and asserts that they decode to that sample.
///
/// The sample must never change. To cover a new field or variant, add a sample with another name.
#[macro_export]
macro_rules! frozen_format {
    ($name:ident, write: $write:expr, read: $read:expr $(,)?) => {
        mod $name {
            use super::*;

            const WRITE: fn() -> Vec<u8> = $write;
            const READ: fn(&[u8]) = $read;

            #[test]
            fn is_written_and_read_as_released() -> std::io::Result<()> {
                $crate::check_sample(stringify!($name), &WRITE(), READ)
            }

            #[test]
            #[ignore = "run by `cargo xtask freeze`"]
            fn freeze_sample() -> std::io::Result<()> {
                $crate::save_sample(stringify!($name), &WRITE())
            }
        }
    };
}

/// Asserts that `written` equals the sample `name` of every release, and passes those bytes to `read`. A release that is older than
/// the format has no such sample.
///
/// # Errors
/// If the frozen files cannot be read.
pub fn check_sample(name: &str, written: &[u8], read: fn(&[u8])) -> io::Result<()> {
    for release in frozen_releases() {
        let path = release.join(FOLDER).join(name);
        let released = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            released => released?,
        };

        assert_eq!(
            written.escape_ascii().to_string(),
            released.escape_ascii().to_string(),
            "the bytes differ from {}: a released format must never change",
            path.display()
        );
    }

    read(written);
    Ok(())
}

/// Writes the sample `name` into the folder of the release that is being frozen. Does nothing at other times.
///
/// # Errors
/// If the file cannot be written.
pub fn save_sample(name: &str, bytes: &[u8]) -> io::Result<()> {
    let Some(release) = folder_to_freeze() else { return Ok(()) };
    let folder = release.join(FOLDER);

    fs::create_dir_all(&folder)?;
    fs::write(folder.join(name), bytes)
}
