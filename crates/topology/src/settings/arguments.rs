//! Settings as the arguments of an AMQP declaration, and as JSON. An argument that is not a setting is an annotation.

use super::{Compare, Family, ObjectType, Problem, Setting, SettingError, SettingValue, Settings};
use crate::table::{CACHE_SIZE, QUEUE_TYPE};
use serde_json::{Map, Value as Json};

/// The arguments of a queue, an exchange or a binding. They are kept as JSON, in which integers of different widths are equal.
pub type Arguments = Map<String, Json>;

impl Settings {
    /// Reads the arguments of a declaration.
    ///
    /// # Errors
    /// If the argument of a setting has an invalid value. An object of an earlier release may have such an argument of a later
    /// setting, so that one becomes an annotation, which the state machine refuses for a new object.
    pub fn from_arguments(family: Family, arguments: &Arguments) -> Result<Self, SettingError> {
        let is_stream = arguments
            .iter()
            .any(|(name, value)| QUEUE_TYPE.has_argument(name) && value == ObjectType::Stream.name());
        let object = match family {
            Family::Topic => ObjectType::Topic,
            Family::Queue if is_stream => ObjectType::Stream,
            Family::Queue => ObjectType::Classic,
        };

        let mut entries = Vec::new();

        for (name, json) in arguments {
            let read =
                object.setting_of_argument(name).map(|setting| (setting, read_argument(setting, json)));

            entries.push(match read {
                Some((setting, Ok(value))) => (setting.key.to_owned(), value),
                Some((setting, Err(problem))) if !setting.is_later() => {
                    return Err(family.error(setting.key, problem));
                }
                _ => (format!("{}{name}", Self::ANNOTATION_PREFIX), annotation_text(json).as_str().into()),
            });
        }
        Ok(entries.into_iter().collect())
    }

    /// The inverse of [`Self::from_arguments`]. It leaves out the settings that are fields of a declaration.
    pub fn to_arguments(&self, family: Family) -> Arguments {
        let settings =
            self.iter().filter_map(|(key, value)| Some((family.setting(key)?.argument()?, value.to_json())));
        self.annotations()
            .map(|(name, text)| (name.to_owned(), annotation_json(text)))
            .chain(settings)
            .collect()
    }

    /// Reads a JSON object with the keys of settings.
    ///
    /// # Errors
    /// If a value has a type that no setting has.
    pub fn from_json(family: Family, object: &Map<String, Json>) -> Result<Self, SettingError> {
        let entries = object.iter().map(|(key, json)| {
            Ok((key, SettingValue::from_json(json).ok_or_else(|| family.error(key, Problem::WrongType))?))
        });
        entries.collect()
    }

    /// The inverse of [`Self::from_json`].
    pub fn to_json(&self) -> Map<String, Json> {
        self.iter().map(|(key, value)| (key.to_owned(), value.to_json())).collect()
    }
}

impl ObjectType {
    /// The setting that an argument stands for. RabbitMQ refuses the argument of another type only if it compares that argument.
    pub(crate) fn setting_of_argument(self, name: &str) -> Option<&'static Setting> {
        let setting = self.family().settings().find(|setting| setting.has_argument(name))?;
        (setting.types.contains(&self) || setting.compare != Compare::Never).then_some(setting)
    }
}

/// The error for an annotation that is the argument of a setting.
pub(crate) fn problem_with_annotation(
    family: Family,
    setting: &Setting,
    name: &str,
    text: &str,
) -> SettingError {
    match read_argument(setting, &annotation_json(text)) {
        Ok(_) => family.error(&format!("{}{name}", Settings::ANNOTATION_PREFIX), Problem::NamesSetting),
        Err(problem) => family.error(setting.key, problem),
    }
}

fn read_argument(setting: &Setting, json: &Json) -> Result<SettingValue, Problem> {
    let value = match json {
        Json::Null => return Err(Problem::WrongType),
        // RabbitMQ's plugin also accepts the number as a string.
        Json::String(text) if setting.key == CACHE_SIZE.key => setting.parse_plain(text),
        _ => SettingValue::from_json(json).ok_or(Problem::WrongType)?,
    };
    setting.check(&value).map(|()| value)
}

/// A string has quotes only if it would otherwise be read as another value.
fn annotation_text(json: &Json) -> String {
    match json {
        Json::String(text) if annotation_json(text) == *json => text.clone(),
        _ => json.to_string(),
    }
}

/// Only canonical JSON counts. Its escapes double with each level of quotes, which bounds the recursion.
fn annotation_json(text: &str) -> Json {
    serde_json::from_str(text)
        .ok()
        .filter(|json| serde_json::to_string(json).is_ok_and(|canonical| canonical == text))
        .filter(|json| annotation_text(json) == text)
        .unwrap_or_else(|| text.into())
}
