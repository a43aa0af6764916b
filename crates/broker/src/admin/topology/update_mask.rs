//! Selects the settings that a request changes, by its field mask. The rules follow Google's AIP-134.

use super::annotations;
use super::settings::{QUEUE_SETTINGS, TOPIC_SETTINGS, Table};
use quorate_machine::{QueueSetting, TopicSetting};
use quorate_types::Refusal;
use quorate_wire::v1;

/// The topic settings that the request changes.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field does not exist, cannot be changed or has an invalid value.
pub(super) fn topic_settings(request: &v1::ConfigureTopicRequest) -> Result<Vec<TopicSetting>, Refusal> {
    let proto = request.config.clone().unwrap_or_default();

    select(&TOPIC_SETTINGS, &proto, request.update_mask.as_ref())
}

/// The queue settings that the request changes.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field does not exist, cannot be changed or has an invalid value.
pub(super) fn queue_settings(request: &v1::ConfigureQueueRequest) -> Result<Vec<QueueSetting>, Refusal> {
    let proto = request.config.clone().unwrap_or_default();

    select(&QUEUE_SETTINGS, &proto, request.update_mask.as_ref())
}

/// The values of the fields that the mask names, or of all fields that are set if the mask is empty. An invalid value is
/// refused even if the mask does not name its field.
fn select<Proto: Default, Config: Default, Change>(
    table: &Table<Proto, Config, Change>,
    proto: &Proto,
    mask: Option<&v1::FieldMask>,
) -> Result<Vec<Change>, Refusal> {
    let paths = mask.map_or(&[][..], |mask| &mask.paths);
    table.parse_fixed(proto)?;

    let mut changes = Vec::new();
    for setting in table.changeable {
        let change = (setting.parse)(proto)?;
        if is_selected(paths, setting.path, (setting.is_set)(proto)) {
            changes.push(change);
        }
    }

    for path in paths {
        check_path(table, path)?;
    }

    for setting in table.fixed {
        if is_selected(paths, setting.path, (setting.is_set)(proto)) {
            let text = format!("the setting {} cannot be changed after creation: omit it", setting.path);
            return Err(Refusal::invalid(text));
        }
    }

    Ok(changes)
}

/// Refuses a path that names neither a setting nor an annotation.
fn check_path<Proto, Config, Change>(
    table: &Table<Proto, Config, Change>,
    path: &str,
) -> Result<(), Refusal> {
    if path.starts_with(annotations::PATH_PREFIX)
        || table.changeable.iter().any(|setting| covers(path, setting.path))
        || table.fixed.iter().any(|setting| covers(path, setting.path))
    {
        return Ok(());
    }

    let names: Vec<&str> = table.changeable.iter().map(|setting| setting.path).collect();
    let names = names.join(", ");
    let text = format!(
        "the update mask names the unknown setting \"{path:.64}\": choose from {names}, annotations.KEY"
    );
    Err(Refusal::invalid(text))
}

fn is_selected(paths: &[String], field: &str, is_set: bool) -> bool {
    if paths.is_empty() { is_set } else { paths.iter().any(|path| covers(path, field)) }
}

/// Whether a path of a mask names the field, or the message that contains the field.
fn covers(path: &str, field: &str) -> bool {
    field == path || field.split('.').next() == Some(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use QueueSetting::{BacklogBytesMax, BacklogMessagesMax, MaxAttempts, WhenFull};
    use quorate_types::Reason;

    fn selected(paths: &[&str]) -> Result<Vec<QueueSetting>, Reason> {
        let request = v1::ConfigureQueueRequest {
            config: Some(v1::QueueConfig { max_attempts: Some(3), ..Default::default() }),
            update_mask: Some(v1::FieldMask { paths: paths.iter().map(ToString::to_string).collect() }),
            ..Default::default()
        };
        queue_settings(&request).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn empty_mask_selects_the_fields_that_are_set() {
        assert_eq!(selected(&[]), Ok(vec![MaxAttempts(Some(3))]));
        assert_eq!(topic_settings(&v1::ConfigureTopicRequest::default()), Ok(Vec::new()));
    }

    #[test]
    fn mask_resets_named_fields_and_ignores_others() {
        assert_eq!(selected(&["backlog.bytes_max"]), Ok(vec![BacklogBytesMax(None)]));
        let whole = vec![
            BacklogMessagesMax(None),
            BacklogBytesMax(None),
            WhenFull(Default::default()),
            QueueSetting::BacklogExcludesLeased(false),
        ];
        assert_eq!(selected(&["backlog"]), Ok(whole));
    }

    #[test]
    fn mask_can_remove_the_limits_of_the_lifetime() {
        let unlimited = vec![QueueSetting::DeleteWhenUnused(false), QueueSetting::ExpiresAfter(None)];
        assert_eq!(selected(&["delete_when_unused", "expires_after_ms"]), Ok(unlimited));
    }

    #[test]
    fn unknown_and_fixed_fields_are_refused() {
        for path in ["kind", "priority_max", "annotations", "back", "backlog.size", ""] {
            assert_eq!(selected(&[path]), Err(Reason::InvalidArgument), "{path}");
        }
    }
}
