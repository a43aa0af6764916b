//! Converts annotations from and to the maps in `v1::TopicConfig` and `v1::QueueConfig`.

use quorate_machine::{AnnotationChange, Annotations};
use quorate_wire::v1;
use std::collections::{BTreeMap, BTreeSet};

/// In an update mask, this prefix is followed by the key of an annotation.
pub(super) const PATH_PREFIX: &str = "annotations.";

/// Keys with this prefix hold the declarations of AMQP clients. They decide how exchanges and queues behave.
pub(crate) const RESERVED_PREFIX: &str = "amqp.";

/// Annotations as a request or response holds them.
pub(crate) type AnnotationMap = BTreeMap<String, String>;

/// The annotations of a new topic or queue.
pub(super) fn of_new(map: Option<&AnnotationMap>) -> Annotations {
    map.into_iter().flatten().collect()
}

/// The annotations that a request to configure sets or removes.
pub(super) fn changes(map: Option<&AnnotationMap>, mask: Option<&v1::FieldMask>) -> Vec<AnnotationChange> {
    // A mask can repeat a key many times. The set keeps that from copying a large value each time.
    let keys: BTreeSet<&str> = selected_keys(map, mask).collect();

    let change = |key: &str| AnnotationChange {
        key: key.to_owned(),
        value: map.and_then(|map| map.get(key)).cloned(),
    };
    keys.into_iter().map(change).collect()
}

/// Whether a request sets or removes an annotation that only administrators may change.
pub(crate) fn changes_reserved_key(map: Option<&AnnotationMap>, mask: Option<&v1::FieldMask>) -> bool {
    selected_keys(map, mask).any(|key| key.starts_with(RESERVED_PREFIX))
}

pub(super) fn to_proto(annotations: Option<&Annotations>) -> AnnotationMap {
    let pairs = annotations.into_iter().flat_map(Annotations::iter);
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The keys that the mask names, or all keys of the map if the mask is empty.
fn selected_keys<'a>(
    map: Option<&'a AnnotationMap>,
    mask: Option<&'a v1::FieldMask>,
) -> impl Iterator<Item = &'a str> {
    let paths = mask.map_or(&[][..], |mask| &mask.paths);
    let named = paths.iter().filter_map(|path| path.strip_prefix(PATH_PREFIX));
    let all = map.filter(|_| paths.is_empty()).into_iter().flat_map(BTreeMap::keys);

    named.chain(all.map(String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map() -> AnnotationMap {
        [("amqp.type", "direct"), ("owner", "shop")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into()
    }

    fn mask(paths: &[&str]) -> v1::FieldMask {
        v1::FieldMask { paths: paths.iter().map(ToString::to_string).collect() }
    }

    fn change(key: &str, value: Option<&str>) -> AnnotationChange {
        AnnotationChange { key: key.to_owned(), value: value.map(str::to_owned) }
    }

    #[test]
    fn empty_mask_sets_all_annotations_of_the_request() {
        let expected = [change("amqp.type", Some("direct")), change("owner", Some("shop"))];
        assert_eq!(changes(Some(&map()), Some(&mask(&[]))), expected);
    }

    #[test]
    fn mask_sets_or_removes_each_named_annotation_once() {
        let mask = mask(&["ttl_ms", "annotations.owner", "annotations.a.b", "annotations.owner"]);
        assert_eq!(changes(Some(&map()), Some(&mask)), [change("a.b", None), change("owner", Some("shop"))]);
    }
}
