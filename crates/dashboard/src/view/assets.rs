//! The style sheet, scripts and icon. They are compiled into the program.

use super::Root;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;

/// A file that never changes while the program runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asset {
    pub(crate) path: &'static str,
    pub(crate) content_type: &'static str,
    pub(crate) content: &'static str,
}

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

pub(crate) const STYLE: Asset = Asset {
    path: "/assets/style.css",
    content_type: "text/css; charset=utf-8",
    content: include_str!("../../assets/style.css"),
};
pub(crate) const ICON: Asset = Asset {
    path: "/assets/icon.svg",
    content_type: "image/svg+xml",
    content: include_str!("../../assets/icon.svg"),
};
pub(crate) const SCRIPT: Asset = Asset {
    path: "/assets/live.js",
    content_type: JAVASCRIPT,
    content: include_str!("../../assets/live.js"),
};
pub(crate) const ASSETS: [Asset; 3] = [STYLE, ICON, SCRIPT];

static CONTENT_HASH: LazyLock<u64> = LazyLock::new(|| {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(ASSETS.map(|asset| asset.content))
});

impl Asset {
    /// The URL changes with the content, so browsers can cache the file forever.
    pub(crate) fn url(&self, root: &Root) -> String {
        format!("{root}{}?{:x}", self.path, *CONTENT_HASH)
    }
}
