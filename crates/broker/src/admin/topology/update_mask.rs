//! Selects the settings that a request changes, by its field mask. The rules follow Google's AIP-134.

use crate::admin::topology::annotations;
use crate::admin::topology::parse::{parse_subscription_config, parse_topic_config};
use quorate_machine::{DeadLetterLimits, SubscriptionSetting, TopicSetting};
use quorate_types::Refusal;
use quorate_wire::v1;

/// A field's path, whether the request sets the field, and the parsed value (the default if it is not set).
type Field<S> = (&'static str, bool, S);

/// The topic settings that the request changes.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field does not exist, cannot be changed or has an invalid value.
pub(super) fn topic_settings(request: &v1::ConfigureTopicRequest) -> Result<Vec<TopicSetting>, Refusal> {
    use TopicSetting as S;
    let proto = request.config.clone().unwrap_or_default();
    let new = parse_topic_config(request.config.clone())?;
    let fields = vec![
        ("retention_ms", proto.retention_ms.is_some(), S::RetentionAge(new.retention_age)),
        ("retention_bytes", proto.retention_bytes.is_some(), S::RetentionBytes(new.retention_bytes)),
        ("ttl_ms", proto.ttl_ms.is_some(), S::Ttl(new.ttl)),
        ("alternate_topic", new.alternate_topic.is_some(), S::AlternateTopic(new.alternate_topic)),
        ("compacted", proto.compacted, S::Compacted(new.compacted)),
        ("message_id_window_ms", new.message_id_window.is_some(), S::MessageIdWindow(new.message_id_window)),
        ("delete_when_unused", proto.delete_when_unused, S::DeleteWhenUnused(new.delete_when_unused)),
    ];
    let fixed = [("spread_by_key", proto.spread_by_key), ("routing", proto.routing != 0)];
    select(fields, &fixed, request.update_mask.as_ref())
}

/// The subscription settings that the request changes.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field does not exist, cannot be changed or has an invalid value.
pub(super) fn subscription_settings(
    request: &v1::ConfigureSubscriptionRequest,
) -> Result<Vec<SubscriptionSetting>, Refusal> {
    use SubscriptionSetting as S;
    let proto = request.config.clone().unwrap_or_default();
    let new = parse_subscription_config(request.config.clone())?;
    let (dead, backlog) = (proto.dead_letters.unwrap_or_default(), proto.backlog.unwrap_or_default());
    let DeadLetterLimits { age, messages_max, bytes_max } = new.dead_letters;
    let fields = vec![
        ("lease_timeout_ms", proto.lease_timeout_ms.is_some(), S::LeaseTimeout(new.lease_timeout)),
        ("max_attempts", proto.max_attempts.is_some(), S::MaxAttempts(new.max_attempts)),
        (
            "isolate_last_attempt",
            proto.isolate_last_attempt.is_some(),
            S::IsolateLastAttempt(new.isolate_last_attempt),
        ),
        ("backoff", proto.backoff.is_some(), S::Backoff(new.backoff)),
        ("dead_letter_topic", new.dead_letter_topic.is_some(), S::DeadLetterTopic(new.dead_letter_topic)),
        (
            "dead_letter_subject",
            proto.dead_letter_subject.is_some(),
            S::DeadLetterSubject(new.dead_letter_subject),
        ),
        ("ttl_ms", proto.ttl_ms.is_some(), S::Ttl(new.ttl)),
        ("dead_letter_expired", proto.dead_letter_expired, S::DeadLetterExpired(new.dead_letter_expired)),
        ("dead_letters.age_ms", dead.age_ms.is_some(), S::DeadLetterAge(age)),
        ("dead_letters.messages_max", dead.messages_max.is_some(), S::DeadLetterMessagesMax(messages_max)),
        ("dead_letters.bytes_max", dead.bytes_max.is_some(), S::DeadLetterBytesMax(bytes_max)),
        ("backlog.messages_max", backlog.messages_max.is_some(), S::BacklogMessagesMax(backlog.messages_max)),
        ("backlog.bytes_max", backlog.bytes_max.is_some(), S::BacklogBytesMax(backlog.bytes_max)),
        ("backlog.when_full", backlog.when_full != 0, S::WhenFull(new.backlog.when_full)),
        (
            "backlog.excludes_leased",
            backlog.excludes_leased,
            S::BacklogExcludesLeased(backlog.excludes_leased),
        ),
        ("delete_when_unused", proto.delete_when_unused, S::DeleteWhenUnused(proto.delete_when_unused)),
        ("expires_after_ms", proto.expires_after_ms.is_some(), S::ExpiresAfter(new.lifetime.expires_after)),
    ];
    select(
        fields,
        &[("priority_max", proto.priority_max > 0), ("kind", proto.kind != 0)],
        request.update_mask.as_ref(),
    )
}

/// The values of the fields that the mask names, or of all fields that are set if the mask is empty. `fixed` lists the
/// fields that cannot be changed, and whether the request sets them.
fn select<S>(
    fields: Vec<Field<S>>,
    fixed: &[(&str, bool)],
    mask: Option<&v1::FieldMask>,
) -> Result<Vec<S>, Refusal> {
    let paths = mask.map_or(&[][..], |mask| &mask.paths);
    let covers = |path: &str, field: &str| field == path || field.split('.').next() == Some(path);
    let names: Vec<&str> = fields.iter().map(|(field, ..)| *field).collect();
    let is_known = |path: &str| {
        names.iter().chain(fixed.iter().map(|(field, _)| field)).any(|field| covers(path, field))
    };
    if let Some(unknown) =
        paths.iter().find(|path| !is_known(path) && !path.starts_with(annotations::PATH_PREFIX))
    {
        let names = names.join(", ");
        let text = format!(
            "the update mask names the unknown setting \"{unknown:.64}\": choose from {names}, annotations.KEY"
        );
        return Err(Refusal::invalid(text));
    }
    let is_selected = |field: &str, is_set: bool| match paths {
        [] => is_set,
        paths => paths.iter().any(|path| covers(path, field)),
    };
    if let Some((field, _)) = fixed.iter().find(|(field, is_set)| is_selected(field, *is_set)) {
        let text = format!("the setting {field} cannot be changed after creation: omit it");
        return Err(Refusal::invalid(text));
    }
    let selected = fields.into_iter().filter(|(field, is_set, _)| is_selected(field, *is_set));
    Ok(selected.map(|(.., value)| value).collect())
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
        let whole = vec![
            BacklogMessagesMax(None),
            BacklogBytesMax(None),
            WhenFull(Default::default()),
            SubscriptionSetting::BacklogExcludesLeased(false),
        ];
        assert_eq!(selected(&["backlog"]), Ok(whole));
    }

    #[test]
    fn mask_can_remove_the_limits_of_the_lifetime() {
        let unlimited =
            vec![SubscriptionSetting::DeleteWhenUnused(false), SubscriptionSetting::ExpiresAfter(None)];
        assert_eq!(selected(&["delete_when_unused", "expires_after_ms"]), Ok(unlimited));
    }

    #[test]
    fn unknown_and_fixed_fields_are_refused() {
        for path in ["kind", "priority_max", "annotations", "back", "backlog.size", ""] {
            assert_eq!(selected(&[path]), Err(Reason::InvalidArgument), "{path}");
        }
    }
}
