//! Refuses settings that are invalid, alone or together.

use super::Declaration;
use crate::config::Values;
use crate::{
    Backoff, Family, Problem, QueueConfig, RetryType, Setting, SettingError, SettingValue, Settings,
    TopicConfig, table,
};

/// Pairs of settings of which at most one may be switched on.
const EXCLUSIVE_PAIRS: [(&Setting, &Setting); 4] = [
    (table::KEY_ORDERED, table::SINGLE_ACTIVE_CONSUMER),
    (table::KEY_ORDERED, table::MAX_PRIORITY),
    (table::HASH_HEADER, table::HASH_PROPERTY),
    (table::FEDERATION_UPSTREAM, table::FEDERATION_UPSTREAM_SET),
];

impl Declaration {
    /// Checks the declaration of a new object.
    ///
    /// # Errors
    /// The first setting that is unknown, invalid, or does not fit the others.
    pub fn check(&self, family: Family) -> Result<(), SettingError> {
        self.check_at(family, u32::MAX)
    }

    /// Like [`Self::check`], with only the settings that the state machine has at `version`.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn check_at(&self, family: Family, version: u32) -> Result<(), SettingError> {
        // A client's type is in `first` too, where these are refused.
        let has_internal_type = match family {
            Family::Queue => self.queue_type().is_internal(),
            Family::Topic => self.current.text(table::TOPIC_TYPE) == Some(TopicConfig::BY_NAME_TYPE),
        };
        let current =
            self.current.iter().filter(|(key, _)| !(has_internal_type && *key == table::QUEUE_TYPE.key));

        for (key, value) in self.first.iter().chain(current) {
            self.check_entry(family, key, value, version)?;
        }
        self.check_combination(family)
    }

    /// The declaration after a change of its settings.
    ///
    /// # Errors
    /// As for [`Self::check`], or if a fixed setting would get another value.
    pub fn changed_by(&self, family: Family, changes: &Settings) -> Result<Self, SettingError> {
        self.changed_at(family, changes, u32::MAX)
    }

    /// Like [`Self::changed_by`], with only the settings that the state machine has at `version`.
    ///
    /// # Errors
    /// As for [`Self::changed_by`].
    pub fn changed_at(&self, family: Family, changes: &Settings, version: u32) -> Result<Self, SettingError> {
        let family = self.object_type(family).family();
        let changed =
            Self { current: self.current.changed_by(&changes.without_default_fields()), ..self.clone() };

        for (key, value) in changes.iter() {
            let fixed = self.check_entry(family, key, value, version)?.filter(|setting| setting.is_fixed);
            if fixed.is_some_and(|setting| {
                changed.own_values(family).get(setting) != self.own_values(family).get(setting)
            }) {
                return Err(family.error(key, Problem::Fixed));
            }
        }

        changed.check_combination(family)?;
        Ok(changed)
    }

    /// Policies are left out, because they can change at any time.
    pub(crate) fn check_combination(&self, family: Family) -> Result<(), SettingError> {
        if let Some((one, other)) =
            EXCLUSIVE_PAIRS.into_iter().find(|(one, other)| self.is_on(one) && self.is_on(other))
        {
            return Err(family.error(one.key, Problem::Excludes(other.key.into())));
        }

        let values = self.own_values(family);
        let found = if family == Family::Queue { queue_problem(&values) } else { topic_problem(&values) };
        found.map_or(Ok(()), |(setting, problem)| Err(family.error(setting.key, problem)))
    }

    /// Returns the row of the key, or `None` for an annotation.
    fn check_entry(
        &self,
        family: Family,
        key: &str,
        value: &SettingValue,
        version: u32,
    ) -> Result<Option<&'static Setting>, SettingError> {
        let object = self.object_type(family);

        if let Some(name) = key.strip_prefix(Settings::ANNOTATION_PREFIX) {
            return match value {
                _ if object.setting_of_argument(name).is_some_and(|setting| !setting.is_later()) => {
                    Err(family.error(key, Problem::NamesSetting))
                }
                SettingValue::Text(_) | SettingValue::Unset => Ok(None),
                _ => Err(family.error(key, Problem::WrongType)),
            };
        }

        let setting = family.check(key, value, version)?;
        if setting.types.contains(&object) {
            Ok(Some(setting))
        } else {
            Err(family.error(key, Problem::NotFor(object)))
        }
    }

    fn own_values(&self, family: Family) -> Values {
        Values { object: self.object_type(family), given: self.current.without_annotations() }
    }

    fn is_on(&self, setting: &Setting) -> bool {
        !matches!(
            self.current.get(setting),
            None | Some(SettingValue::Flag(false) | SettingValue::Integer(0))
        )
    }
}

fn queue_problem(values: &Values) -> Option<(&'static Setting, Problem)> {
    let config = QueueConfig::derive(values);
    if values.given.get(table::DEAD_LETTER_ROUTING_KEY).is_some() && config.dead_letter_topic.is_none() {
        return Some((
            table::DEAD_LETTER_ROUTING_KEY,
            Problem::Needs(table::DEAD_LETTER_EXCHANGE.key.into()),
        ));
    }

    let min = table::DELAYED_RETRY_MIN;
    config.retry_type.filter(|retry_type| *retry_type != RetryType::Disabled)?;
    if config.backoff == Backoff::None {
        return Some((table::DELAYED_RETRY_TYPE, Problem::Needs(min.key.into())));
    }

    let is_inverted = values.time(table::DELAYED_RETRY_MAX)? < values.time(min)?;
    is_inverted.then(|| (table::DELAYED_RETRY_MAX, Problem::Below(min.key.into())))
}

fn topic_problem(values: &Values) -> Option<(&'static Setting, Problem)> {
    if !TopicConfig::derive(values).has_delays {
        return None;
    }
    if values.given.get(table::DELAYED_TYPE).is_none() {
        return Some((table::TOPIC_TYPE, Problem::Needs(table::DELAYED_TYPE.key.into())));
    }

    // A replay would deliver messages before their time.
    let retaining = [table::RETENTION_AGE, table::RETENTION_BYTES, table::COMPACT]
        .into_iter()
        .find(|setting| values.flag(setting) || values.count(setting).is_some())?;
    Some((retaining, Problem::Excludes(table::DELAYED_TYPE.key.into())))
}
