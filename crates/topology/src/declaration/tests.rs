use crate::{
    AppliedPolicies, Declaration, Family, ObjectType, Policy, PolicyKind, Problem, QueueKind, Settings,
    TopicConfig, WhenFull, table,
};
use serde_json::json;
use std::time::Duration;

fn queue(type_name: &str, settings: &Settings) -> Declaration {
    Declaration::new(settings).or_type(type_name)
}

fn policy(definition: Settings) -> Policy {
    Policy {
        kind: PolicyKind::User,
        name: "p".into(),
        pattern: String::new(),
        apply_to: "queues".into(),
        priority: 0,
        definition,
        chosen_by: None,
    }
}

#[test]
fn every_default_is_valid_and_is_shown_as_it_is_typed() {
    for object in ObjectType::ALL {
        for setting in object.settings() {
            let text = setting.default_text(object);
            assert_eq!(setting.format(&setting.parse(text).unwrap()), text, "{}", setting.key);
            assert!(setting.summary.split(' ').count() <= 12, "{}", setting.key);
        }
    }
    assert_eq!(Declaration::NONE.topic_config(), TopicConfig::default());
}

#[test]
fn limit_has_the_same_effect_from_a_declaration_a_change_and_a_policy() {
    let limit = Settings::new().max_length(2);

    for (object, when_full) in
        [(ObjectType::Standard, WhenFull::RejectPublish), (ObjectType::Classic, WhenFull::DropOldest)]
    {
        let plain = queue(object.name(), &Settings::new());
        let declared = queue(object.name(), &limit).queue_config();
        let policies = AppliedPolicies::new(object, Some(&policy(limit.clone())), None);

        assert_eq!(declared.backlog.when_full, when_full);
        assert_eq!(plain.changed_by(Family::Queue, &limit).unwrap().queue_config(), declared);
        assert_eq!(Declaration { policies, ..plain }.queue_config(), declared);
    }
}

#[test]
fn lowest_limit_applies_and_other_settings_have_precedence() {
    let ms = Duration::from_millis;
    let own =
        Settings::new().max_length(3).message_ttl(ms(90)).delivery_limit(-1).dead_letter_exchange("own");
    let user = policy(
        Settings::new().max_length(5).message_ttl(ms(80)).delivery_limit(4).dead_letter_exchange("other"),
    );
    let operator = policy(Settings::new().message_ttl(ms(70)).delivery_limit(9));

    let policies = AppliedPolicies::new(ObjectType::Quorum, Some(&user), Some(&operator));
    let combined = Declaration { policies, ..queue("quorum", &own) };

    assert_eq!(
        combined.queue_config(),
        queue("quorum", &own.message_ttl(ms(70)).delivery_limit(4)).queue_config()
    );
}

#[test]
fn policy_orders_only_a_new_queue_that_allows_it() {
    let policies =
        AppliedPolicies::new(ObjectType::Classic, Some(&policy(Settings::new().key_ordered(true))), None);
    let plain = queue("classic", &Settings::new());

    let existing = Declaration { policies: policies.clone(), ..plain.clone() };
    let new = plain.with_first_policies(Family::Queue, policies.clone());
    let unfit =
        queue("classic", &Settings::new().max_priority(3)).with_first_policies(Family::Queue, policies);

    assert_eq!(
        [existing, new, unfit].map(|one| one.queue_config().kind),
        [QueueKind::Shared, QueueKind::KeyOrdered, QueueKind::Shared]
    );
}

#[test]
fn delivery_limit_counts_redeliveries() {
    let attempts = [0, 4, -1, i64::MAX]
        .map(|limit| queue("quorum", &Settings::new().delivery_limit(limit)).queue_config().max_attempts);
    assert_eq!(attempts, [Some(1), Some(5), None, None]);
}

#[test]
fn unfit_settings_are_refused() {
    let none = Settings::new;
    let second = Duration::from_secs(1);

    for (settings, problem) in [
        (none().with("max-lenght", 1_u64), Problem::Unknown),
        (none().with("max-length", "1"), Problem::WrongType),
        (none().max_priority(256), Problem::OutOfRange(256)),
        (none().queue_type("direct-reply"), Problem::Malformed),
        (none().max_age("7D"), Problem::NotFor(ObjectType::Classic)),
        (none().queue_type("stream").durable(false), Problem::NotFor(ObjectType::Stream)),
        (none().federation_upstream("east"), Problem::OnlyInPolicies),
        (none().key_ordered(true).max_priority(1), Problem::Excludes("max-priority".into())),
        (none().dead_letter_routing_key("k"), Problem::Needs("dead-letter-exchange".into())),
        (none().delayed_retry_type("all"), Problem::Needs("delayed-retry-min".into())),
        (
            none().delayed_retry_type("all").delayed_retry_min(2 * second).delayed_retry_max(second),
            Problem::Below("delayed-retry-min".into()),
        ),
        (none().annotation("x-max-length", Some("1")), Problem::NamesSetting),
    ] {
        assert_eq!(queue("classic", &settings).check(Family::Queue).unwrap_err().problem, problem);
    }

    for change in [none().queue_type("quorum"), none().reset(table::QUEUE_TYPE), none().key_ordered(true)] {
        assert_eq!(
            queue("classic", &none()).changed_by(Family::Queue, &change).unwrap_err().problem,
            Problem::Fixed
        );
    }
}

#[test]
fn only_a_standard_queue_can_be_declared_without_its_settings() {
    let limit = |max| Settings::new().max_length(max);

    for (settings, expected) in [
        (limit(2), [true, true]),
        (limit(3), [true, true]),
        (limit(4), [false, false]),
        (Settings::new(), [true, false]),
        (limit(2).overflow("reject-publish").durable(false), [true, false]),
        (limit(2).queue_type("classic"), [false, true]),
        (limit(2).auto_delete(true), [false, false]),
    ] {
        let accepted = ["standard", "classic"].map(|type_name| {
            let existing = queue(type_name, &limit(2)).changed_by(Family::Queue, &limit(3)).unwrap();
            existing.compare(&Declaration::new(&settings), Family::Queue, false).is_ok()
        });
        assert_eq!(accepted, expected, "{settings:?}");
    }
}

#[test]
fn setting_without_its_companion_is_shown_as_having_no_effect() {
    let ineffective = |settings: &Settings| {
        let shown = queue("quorum", settings).shown(Family::Queue);
        Vec::from_iter(shown.iter().filter(|one| one.has_no_effect).map(|one| one.setting.key))
    };
    let settings =
        Settings::new().overflow("reject-publish").dead_letter_strategy("at-least-once").cache_size(5);

    assert_eq!(ineffective(&settings), ["overflow", "dead-letter-strategy", "cache-size"]);
    assert_eq!(ineffective(&settings.dead_letter_exchange("failed")), ["cache-size"]);
}

#[test]
fn at_least_once_is_the_default_only_of_a_standard_queue_that_refuses_publishes() {
    let strategy = |queue_type, settings: Settings| {
        let declaration = queue(queue_type, &settings.dead_letter_exchange("failed"));
        let mut shown = declaration.shown(Family::Queue).into_iter();
        let text = shown.find(|one| one.setting.key == "dead-letter-strategy").unwrap().to_string();

        assert_eq!(declaration.queue_config().dead_letter_at_least_once, text == "at-least-once");
        text
    };
    let dropping = Settings::new().overflow("drop-head");

    assert_eq!(strategy("standard", Settings::new()), "at-least-once");
    assert_eq!(strategy("standard", dropping.clone()), "at-most-once");
    assert_eq!(strategy("quorum", Settings::new().overflow("reject-publish")), "at-most-once");
    assert!(strategy("standard", dropping.dead_letter_strategy("at-least-once")).contains("No effect"));
}

#[test]
fn unknown_arguments_keep_their_types_and_set_nothing() {
    let arguments = json!({ "max-length": 1, "a": "1", "b": "\"1\"", "c": "1.50", "d": [null, { "e": true }], "x-queue-mode": "lazy" });
    let settings = Settings::from_arguments(Family::Queue, arguments.as_object().unwrap()).unwrap();

    assert!(settings.without_annotations().is_empty());
    assert_eq!(json!(settings.to_arguments(Family::Queue)), arguments);
}

#[test]
fn consumer_timeout_can_be_none_which_is_the_default_of_a_classic_queue() {
    let none = Settings::new().with("consumer-timeout", table::CONSUMER_TIMEOUT.parse("none").unwrap());
    let half_an_hour = Some(Duration::from_secs(30 * 60));

    for (queue_type, default) in [("classic", None), ("quorum", half_an_hour), ("standard", half_an_hour)] {
        assert_eq!(queue(queue_type, &Settings::new()).queue_config().consumer_timeout, default);
        assert_eq!(queue(queue_type, &none).queue_config().consumer_timeout, None);
    }
}

#[test]
fn mqtt_session_ignores_the_settings_for_retries() {
    let second = Duration::from_secs(1);
    let retries = Settings::new()
        .delayed_retry_type("all")
        .delayed_retry_min(second)
        .delivery_limit(1)
        .consumer_timeout(second);
    let session = |settings| Declaration::internal(crate::QueueType::MqttSession, settings).queue_config();

    assert_eq!(session(retries), session(Settings::new()));
}

#[test]
fn settings_for_dead_letters_have_no_effect_in_a_queue_without_any() {
    let settings = Settings::new()
        .dead_letter_messages_max(0)
        .dead_letter_age(Duration::from_secs(1))
        .dead_letter_bytes_max(1)
        .keep_rejected(true);
    let shown = queue("classic", &settings).shown(Family::Queue);

    assert_eq!(shown.iter().filter(|shown| shown.has_no_effect).count(), 3);
}
