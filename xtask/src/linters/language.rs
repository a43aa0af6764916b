//! The languages that have linters, and how their files are recognised.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Linux reads this many bytes of a shebang line.
const SHEBANG_BYTES_MAX: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Language {
    Python,
    Go,
    Java,
    JavaScript,
    Shell,
}

/// Groups files by their language, and leaves out the files without a linter.
pub(super) fn classify<'a>(root: &Path, files: &[&'a Path]) -> io::Result<BTreeMap<Language, Vec<&'a Path>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();

    for &file in files {
        let language = match Language::from_extension(file) {
            Some(language) => Some(language),
            None => Language::from_shebang(&read_start(&root.join(file))?),
        };

        if let Some(language) = language {
            groups.entry(language).or_default().push(file);
        }
    }
    Ok(groups)
}

impl Language {
    pub(super) fn from_extension(file: &Path) -> Option<Self> {
        match file.extension()?.to_str()? {
            "py" | "pyi" => Some(Self::Python),
            "go" => Some(Self::Go),
            "java" => Some(Self::Java),
            "js" | "mjs" | "cjs" => Some(Self::JavaScript),
            "sh" | "bash" => Some(Self::Shell),
            _ => None,
        }
    }

    fn from_shebang(start: &str) -> Option<Self> {
        let line = start.strip_prefix("#!")?.lines().next()?;
        let mut programs = line.split_whitespace().filter_map(|word| word.rsplit('/').next());

        programs.find_map(|program| match program {
            "sh" | "bash" | "dash" | "ksh" => Some(Self::Shell),
            _ if program.starts_with("python") => Some(Self::Python),
            _ => None,
        })
    }
}

fn read_start(file: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(file)?.take(SHEBANG_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
