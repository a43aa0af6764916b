//! Segment IDs and the names of the files in the log directory. A *spare* is the file of an old segment that
//! is kept for reuse.

/// The directory of the log.
pub(crate) const DIR: &str = "log";

/// The index of the first part of the active segment, or of an earlier segment when it was the active one.
pub(crate) const ACTIVE_INDEX: &str = "log/active.idx";

/// The width of the salt field in a record header.
const SALT_BITS: u32 = 48;

/// Identifies one segment. Both parts are in the file name, which is durable before anything is written to the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentId {
    /// The sequence number of the segment, starting at 1.
    pub(crate) number: u64,
    /// A random value that every record header of the segment repeats. It prevents a message payload, or old data in a
    /// reused file, from being mistaken for a record. Publishers cannot know the salt, so they cannot forge a record.
    pub(crate) salt: u64,
}

impl SegmentId {
    /// Creates a segment ID whose salt is the low bits of `random`.
    pub(crate) fn new(number: u64, random: u64) -> Self {
        Self { number, salt: random & ((1 << SALT_BITS) - 1) }
    }

    pub(crate) fn path(self) -> String {
        format!("{DIR}/{:016x}-{:012x}.seg", self.number, self.salt)
    }
}

pub(crate) fn index_path(number: u64) -> String {
    format!("{DIR}/{number:016x}.idx")
}

pub(crate) fn spare_path(number: u64) -> String {
    format!("{DIR}/spare-{number:016x}")
}

/// The type of a file in the log directory, according to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Segment(SegmentId),
    Index(u64),
    ActiveIndex,
    Spare,
    /// Any other file, such as the temporary file of an interrupted write.
    Stray,
}

impl FileKind {
    pub(crate) fn parse(name: &str) -> Self {
        let hex = |hex: &str, len| (hex.len() == len).then(|| u64::from_str_radix(hex, 16).ok()).flatten();
        let number = |text: &str| hex(text, 16);
        if let Some((text, salt)) = name.strip_suffix(".seg").and_then(|name| name.split_once('-'))
            && let (Some(number), Some(salt)) = (number(text), hex(salt, 12))
        {
            return Self::Segment(SegmentId { number, salt });
        }
        if let Some(number) = name.strip_suffix(".idx").and_then(number) {
            return Self::Index(number);
        }
        if ACTIVE_INDEX.rsplit('/').next() == Some(name) {
            return Self::ActiveIndex;
        }
        if name.strip_prefix("spare-").and_then(number).is_some() { Self::Spare } else { Self::Stray }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        let name = |path: String| FileKind::parse(path.strip_prefix("log/").unwrap_or_default());
        let segment = SegmentId::new(77, u64::MAX);
        assert_eq!(name(segment.path()), FileKind::Segment(segment));
        assert_eq!(name(index_path(u64::MAX)), FileKind::Index(u64::MAX));
        assert_eq!(name(spare_path(1)), FileKind::Spare);
        assert_eq!(FileKind::parse("0000.seg"), FileKind::Stray);
    }
}
