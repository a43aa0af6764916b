//! Reads a node's TOML configuration file, and defines the error type for all sources of settings.

use super::raw::RawSettings;
use crate::output::config_failure::ConfigFailure;
use quorate_node::text_file;
use std::path::Path;

/// Reads a configuration file. An unknown key is an error.
pub(crate) fn read(path: &Path) -> Result<RawSettings, ConfigFailure> {
    let text = text_file::read(path)
        .map_err(|source| ConfigFailure::Unreadable { path: path.to_owned(), source })?;
    toml::from_str(&text).map_err(|error| ConfigFailure::Syntax {
        path: path.to_owned(),
        message: error.to_string().trim_end().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Result<RawSettings, ConfigFailure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quorate.toml");
        std::fs::write(&path, text).unwrap();
        read(&path)
    }

    #[test]
    fn file_sets_only_the_listed_settings() {
        let text =
            "node = 3\npeers = [\"1=a:1\", \"3=c:1\"]\n[listen]\nhttp = \"off\"\n[log]\nformat = \"json\"\n";
        let typed = read_text(text).unwrap();
        assert_eq!(typed.node, Some(3));
        assert_eq!(typed.peers.unwrap().len(), 2);
        assert_eq!(typed.listen.http.as_deref(), Some("off"));
        assert_eq!(typed.data_dir, None);
    }

    #[test]
    fn typo_is_reported_with_line_and_valid_keys() {
        let failure = read_text("node = 1\n[listen]\nclinet = \"a:1\"\n").unwrap_err();
        assert_eq!(failure.code(), "CONFIG_INVALID");
        let message = failure.to_string();
        for part in ["line 3", "clinet", "client", "quorate.toml"] {
            assert!(message.contains(part), "{part} is not in: {message}");
        }
    }

    #[test]
    fn missing_file_is_named() {
        let failure = read(Path::new("/nowhere/quorate.toml")).unwrap_err();
        assert_eq!(failure.code(), "CONFIG_UNREADABLE");
        assert!(failure.to_string().contains("/nowhere/quorate.toml"));
    }
}
