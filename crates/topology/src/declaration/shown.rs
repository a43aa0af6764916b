//! Describes the settings of an object for people.

use super::Declaration;
use crate::config::Values;
use crate::{Family, Form, ObjectType, QueueConfig, Setting, SettingValue, TopicConfig, table};
use std::fmt;

/// The value of one setting of an object. It is displayed with its source, and with a remark if it has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownSetting {
    /// The setting.
    pub setting: &'static Setting,
    /// The value that applies.
    pub value: SettingValue,
    /// Where that value comes from.
    pub source: Source,
    /// Whether the value is not the default, but the object behaves as it would with the default.
    pub has_no_effect: bool,
}

/// The origin of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The type of the object.
    Default,
    /// A declaration, or a change of settings.
    Own,
    /// A policy.
    Policy,
}

impl Declaration {
    /// All settings of the object except its type, in the order of the table.
    pub fn shown(&self, family: Family) -> Vec<ShownSetting> {
        let values = self.values(family);
        let mut shown = Vec::new();

        for setting in values.object.settings().filter(|setting| setting.key != table::QUEUE_TYPE.key) {
            let source = match values.given.get(setting) {
                None if setting.form == Form::Policy => continue,
                None => Source::Default,
                given if given == self.current.get(setting) => Source::Own,
                Some(_) => Source::Policy,
            };
            shown.push(ShownSetting {
                setting,
                value: values.get(setting),
                source,
                has_no_effect: has_no_effect(&values, setting),
            });
        }
        shown
    }
}

fn has_no_effect(values: &Values, setting: &Setting) -> bool {
    // Links read the settings for federation.
    if setting.form == Form::Policy || values.get(setting) == values.default_value(setting) {
        return false;
    }

    let without = Values { object: values.object, given: values.given.filtered(|key| key != setting.key) };
    match values.object {
        ObjectType::Topic | ObjectType::Stream => {
            TopicConfig::derive(values) == TopicConfig::derive(&without)
        }
        _ => QueueConfig::derive(values).without_unused() == QueueConfig::derive(&without).without_unused(),
    }
}

impl fmt::Display for ShownSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.setting.format(&self.value);
        f.write_str(if value.is_empty() { "\"\"" } else { &value })?;

        if self.source == Source::Policy {
            f.write_str(", from a policy")?;
        }
        if self.has_no_effect {
            write!(f, " ({})", format!("No effect. {}", self.setting.details).trim_end())?;
        }
        Ok(())
    }
}
