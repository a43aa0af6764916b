//! Selects the settings that a request changes, by its field mask. The rules follow Google's AIP-134.

use crate::rpc::admin::parse::{parse_subscription_config, parse_topic_config};
use quorate_machine::{SubscriptionSetting, TopicSetting};
use quorate_types::Refusal;
use quorate_wire::v1;

/// A field's path, whether the request sets the field, and its value. Fields that cannot be changed have no value.
type Field<S> = (&'static str, bool, Option<S>);

/// The topic settings that the request changes.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field does not exist, cannot be changed or has an invalid value.
pub(super) fn topic_settings(request: &v1::ConfigureTopicRequest) -> Result<Vec<TopicSetting>, Refusal> {
    use TopicSetting as S;
    let (proto, parsed) =
        (request.config.clone().unwrap_or_default(), parse_topic_config(request.config.clone())?);
    let fields = vec![
        ("retention_ms", proto.retention_ms.is_some(), Some(S::RetentionAge(parsed.retention_age))),
        ("retention_bytes", proto.retention_bytes.is_some(), Some(S::RetentionBytes(parsed.retention_bytes))),
        ("ttl_ms", proto.ttl_ms.is_some(), Some(S::Ttl(parsed.ttl))),
        (
            "alternate_topic",
            !proto.alternate_topic.is_empty(),
            Some(S::AlternateTopic(parsed.alternate_topic)),
        ),
        ("compacted", proto.compacted, Some(S::Compacted(parsed.compacted))),
        (
            "message_id_window_ms",
            proto.message_id_window_ms.is_some(),
            Some(S::MessageIdWindow(parsed.message_id_window)),
        ),
        ("spread_by_key", proto.spread_by_key, None),
    ];
    select(fields, request.update_mask.as_ref())
}

/// The subscription settings that the request changes.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field does not exist, cannot be changed or has an invalid value.
pub(super) fn subscription_settings(
    request: &v1::ConfigureSubscriptionRequest,
) -> Result<Vec<SubscriptionSetting>, Refusal> {
    use SubscriptionSetting as S;
    let (proto, parsed) =
        (request.config.clone().unwrap_or_default(), parse_subscription_config(request.config.clone())?);
    let (dead, backlog) = (proto.dead_letters.unwrap_or_default(), proto.backlog.unwrap_or_default());
    let fields = vec![
        ("lease_timeout_ms", proto.lease_timeout_ms > 0, Some(S::LeaseTimeout(parsed.lease_timeout))),
        ("max_attempts", proto.max_attempts.is_some(), Some(S::MaxAttempts(parsed.max_attempts))),
        ("backoff", proto.backoff.is_some(), Some(S::Backoff(parsed.backoff))),
        (
            "dead_letter_topic",
            !proto.dead_letter_topic.is_empty(),
            Some(S::DeadLetterTopic(parsed.dead_letter_topic)),
        ),
        (
            "dead_letter_expired",
            proto.dead_letter_expired,
            Some(S::DeadLetterExpired(parsed.dead_letter_expired)),
        ),
        ("dead_letters.age_ms", dead.age_ms.is_some(), Some(S::DeadLetterAge(parsed.dead_letters.age))),
        (
            "dead_letters.messages_max",
            dead.messages_max.is_some(),
            Some(S::DeadLetterMessagesMax(parsed.dead_letters.messages_max)),
        ),
        (
            "dead_letters.bytes_max",
            dead.bytes_max.is_some(),
            Some(S::DeadLetterBytesMax(parsed.dead_letters.bytes_max)),
        ),
        (
            "backlog.messages_max",
            backlog.messages_max.is_some(),
            Some(S::BacklogMessagesMax(parsed.backlog.messages_max)),
        ),
        (
            "backlog.bytes_max",
            backlog.bytes_max.is_some(),
            Some(S::BacklogBytesMax(parsed.backlog.bytes_max)),
        ),
        ("backlog.when_full", backlog.when_full != 0, Some(S::WhenFull(parsed.backlog.when_full))),
        ("priorities", proto.priorities, None),
        ("kind", proto.kind != 0, None),
    ];
    select(fields, request.update_mask.as_ref())
}

/// The values of the fields that the mask names, or of all fields that are set if the mask is empty.
fn select<S>(fields: Vec<Field<S>>, mask: Option<&v1::FieldMask>) -> Result<Vec<S>, Refusal> {
    let paths = mask.map_or(&[][..], |mask| &mask.paths);
    let covers = |path: &str, field: &str| field == path || field.split('.').next() == Some(path);
    if let Some(unknown) = paths.iter().find(|path| !fields.iter().any(|(field, ..)| covers(path, field))) {
        let setting_names: Vec<&str> =
            fields.iter().filter(|(.., value)| value.is_some()).map(|(field, ..)| *field).collect();
        return Err(Refusal::invalid(format!(
            "the update mask names the unknown setting \"{unknown:.64}\": choose from {}",
            setting_names.join(", ")
        )));
    }
    let is_selected = |(field, is_set, _): &Field<S>| match paths {
        [] => *is_set,
        paths => paths.iter().any(|path| covers(path, field)),
    };
    let value = |(field, _, value): Field<S>| {
        value.ok_or_else(|| {
            Refusal::invalid(format!("the setting {field} cannot be changed after creation: omit it"))
        })
    };
    fields.into_iter().filter(is_selected).map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use SubscriptionSetting::{BacklogBytesMax, BacklogMessagesMax, MaxAttempts, WhenFull};
    use quorate_types::Reason;

    fn selected(paths: &[&str]) -> Result<Vec<SubscriptionSetting>, Reason> {
        let request = v1::ConfigureSubscriptionRequest {
            config: Some(v1::SubscriptionConfig { max_attempts: Some(3), ..Default::default() }),
            update_mask: Some(v1::FieldMask { paths: paths.iter().map(ToString::to_string).collect() }),
            ..Default::default()
        };
        subscription_settings(&request).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn empty_mask_selects_the_fields_that_are_set() {
        assert_eq!(selected(&[]), Ok(vec![MaxAttempts(Some(3))]));
        assert_eq!(topic_settings(&v1::ConfigureTopicRequest::default()), Ok(Vec::new()));
    }

    #[test]
    fn mask_resets_named_fields_and_ignores_others() {
        assert_eq!(selected(&["backlog.bytes_max"]), Ok(vec![BacklogBytesMax(None)]));
        let whole = vec![BacklogMessagesMax(None), BacklogBytesMax(None), WhenFull(Default::default())];
        assert_eq!(selected(&["backlog"]), Ok(whole));
    }

    #[test]
    fn unknown_and_fixed_fields_are_refused() {
        for path in ["kind", "back", "backlog.size", ""] {
            assert_eq!(selected(&[path]), Err(Reason::InvalidArgument), "{path}");
        }
    }
}
