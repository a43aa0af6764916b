//! Compares a repeated declaration with the existing object.

use super::Declaration;
use crate::table::{AUTO_DELETE, DURABLE, QUEUE_TYPE};
use crate::{Compare, Family, ObjectType, QueueType, Setting, SettingValue, Settings};

/// A setting in which a declaration differs from the existing object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The setting.
    pub setting: &'static Setting,
    /// The value in the declaration.
    pub received: SettingValue,
    /// The value of the object.
    pub current: SettingValue,
}

impl Declaration {
    /// Checks that `received` describes the object that has this declaration. Annotations are not compared. `is_exclusive` says
    /// whether the object is a queue that belongs to a connection.
    ///
    /// # Errors
    /// The first difference.
    pub fn compare(&self, received: &Self, family: Family, is_exclusive: bool) -> Result<(), Difference> {
        // A missing type equals every type but a stream, because RabbitMQ would take it from the virtual host's settings.
        let names_type = received.first.get(QUEUE_TYPE).is_some() || self.is_stream() != received.is_stream();
        if names_type && received.type_name(family) != self.type_name(family) {
            return Err(Difference {
                setting: family.setting(QUEUE_TYPE.key).unwrap_or(QUEUE_TYPE),
                received: received.current.text(QUEUE_TYPE).unwrap_or(QueueType::Classic.name()).into(),
                current: self.type_name(family).into(),
            });
        }

        // RabbitMQ's strict rule holds between its own types.
        let object = self.object_type(family);
        let is_lenient = object == ObjectType::Standard
            || received.current.text(QUEUE_TYPE) == Some(QueueType::Standard.name());
        let comparison =
            Comparison { existing: self, object, received: &received.first, is_lenient, is_exclusive };

        // After an operator's change, an application still has the first settings, and a tool reads the current ones.
        comparison.check(&self.first).or_else(|_| comparison.check(&self.current))
    }
}

struct Comparison<'a> {
    existing: &'a Declaration,
    object: ObjectType,
    received: &'a Settings,
    /// Whether the declaration may omit settings, and may repeat defaults.
    is_lenient: bool,
    is_exclusive: bool,
}

impl Comparison<'_> {
    fn check(&self, existing: &Settings) -> Result<(), Difference> {
        for setting in self.object.settings() {
            let received = self.received.get(setting);
            let current = existing.get(setting);

            let is_accepted = received == current
                || match self.rule_for(setting) {
                    Compare::Always => false,
                    Compare::IfGiven => received.is_none_or(|value| {
                        current.is_none() && *value == setting.default_value(self.object)
                    }),
                    Compare::Never => true,
                };
            if !is_accepted {
                return Err(Difference {
                    setting,
                    received: received.cloned().into(),
                    current: current.cloned().into(),
                });
            }
        }
        Ok(())
    }

    fn rule_for(&self, setting: &Setting) -> Compare {
        match setting.key {
            key if key == QUEUE_TYPE.key => Compare::Never,
            _ if self.existing.has_annotation_for(setting) => Compare::Never,
            // RabbitMQ makes every exclusive queue transient, so it accepts either value.
            key if key == DURABLE.key && (self.is_exclusive || self.object == ObjectType::Standard) => {
                Compare::Never
            }
            // A client that expects its queue to stay must not get one that is deleted when it leaves.
            key if key != AUTO_DELETE.key && self.is_lenient => Compare::IfGiven,
            _ => setting.compare,
        }
    }
}
