//! For random tests: draws settings from the [table](crate::table), so that a generator cannot leave a new one out.

use crate::{Declaration, Form, ObjectType, Setting, SettingValue, Settings, ValueKind, table};

/// The source of a generator's choices. It returns a number below its argument.
pub type Choose<'a> = &'a mut dyn FnMut(usize) -> usize;

/// Generates settings with values that a few dozen messages, or a few seconds, can reach.
#[derive(Clone, Copy, Debug)]
pub struct SettingsGenerator<'a> {
    /// The values of the settings that name a topic.
    pub topics: &'a [&'a str],
    /// The values of the settings that name a routing key.
    pub routing_keys: &'a [&'a str],
}

impl SettingsGenerator<'_> {
    /// Valid settings for a new object.
    pub fn declaration(self, object: ObjectType, choose: Choose<'_>) -> Settings {
        loop {
            let mut settings = self.draw(object, |setting| setting.form != Form::Policy, choose);

            if object != ObjectType::Topic {
                settings = settings.queue_type(object.name());
            } else if settings.get(table::DELAYED_TYPE).is_some() {
                settings = settings.topic_type("x-delayed-message");
            }

            if Declaration::new(&settings).check(object.family()).is_ok() {
                return settings;
            }
        }
    }

    /// Sets some settings of an existing object, and resets others.
    pub fn changes(self, object: ObjectType, choose: Choose<'_>) -> Settings {
        let can_change = |setting: &Setting| !setting.is_fixed && setting.form != Form::Policy;
        let mut changes = self.draw(object, can_change, choose);

        for setting in object.settings().filter(|setting| can_change(setting) && choose(3) == 0) {
            changes.insert(setting.key, SettingValue::Unset);
        }
        changes
    }

    /// The definition of a policy that applies to this type. It may be empty.
    pub fn policy(self, object: ObjectType, choose: Choose<'_>) -> Settings {
        self.draw(
            object,
            |setting| setting.policy.is_some() && !setting.policy_skips.contains(&object),
            choose,
        )
    }

    fn draw(self, object: ObjectType, accepts: impl Fn(&Setting) -> bool, choose: Choose<'_>) -> Settings {
        let mut settings = Settings::new();

        for setting in object.settings().filter(|setting| accepts(setting)) {
            if choose(rarity(setting)) == 0 {
                settings.insert(setting.key, self.value(setting, choose));
            }
        }
        settings
    }

    fn value(self, setting: &Setting, choose: Choose<'_>) -> SettingValue {
        match setting.kind {
            ValueKind::Flag => (choose(4) > 0).into(),
            ValueKind::Count(min, max) => pick(&[-1, 1, 1, 2, 5, 20], choose).clamp(min, max).into(),
            ValueKind::Size(min) => pick(&[0, 300, 5_000, 5_000, 100_000, 2_000_000], choose).max(min).into(),
            ValueKind::Time(min, max) => pick(&[0, 50, 500, 500, 3_000], choose).clamp(min, max).into(),
            ValueKind::Choice(words) => pick(words, choose).into(),
            ValueKind::Topic => pick(self.topics, choose).into(),
            ValueKind::RoutingKey => pick(self.routing_keys, choose).into(),
            ValueKind::Name => "n".into(),
            ValueKind::Age => pick(&["2s", "1h"], choose).into(),
            ValueKind::Backoff => pick(&["none", "fixed:100ms", "exponential:10ms:1s"], choose).into(),
        }
    }
}

/// One in this many objects has the setting. Many others need a topic or a choice, and a short lifetime leaves little to test.
fn rarity(setting: &Setting) -> usize {
    match setting.kind {
        ValueKind::Topic | ValueKind::Choice(_) => 2,
        _ if setting == table::EXPIRES => 20,
        ValueKind::Flag => 10,
        _ => 4,
    }
}

/// The size of a payload, from one byte to a megabyte. Most are small, so that a test stays fast.
pub fn payload_bytes(choose: Choose<'_>) -> usize {
    match choose(100) {
        0 => 1 << 20,
        1..10 => 1 + choose(40_000),
        10..60 => 1 + choose(200),
        _ => 1,
    }
}

fn pick<T: Copy>(values: &[T], choose: Choose<'_>) -> T {
    values[choose(values.len())]
}
