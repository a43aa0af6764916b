//! Arguments that have become settings after the first release.
//!
//! An earlier release has stored such an argument as an annotation. The object keeps that annotation, which has no effect, and
//! applications can declare the object again with any value. For a new object, the argument is a setting.

use super::Declaration;
use crate::settings::problem_with_annotation;
use crate::{Family, Setting, SettingError, Settings};

impl Declaration {
    /// The first version of the state machine that has all settings of this declaration.
    pub fn since(&self) -> u32 {
        self.first.since().max(self.current.since()).max(self.policies.definition.since())
    }

    /// Checks the annotations that this declaration adds to `old`, or changes.
    ///
    /// # Errors
    /// If one of them is the argument of a setting that the state machine has at `version`.
    pub fn check_new_annotations(
        &self,
        old: &Self,
        family: Family,
        version: u32,
    ) -> Result<(), SettingError> {
        for (name, text) in self.current.annotations() {
            let setting = self.later_setting_of(family, name).filter(|setting| setting.since <= version);

            if let Some(setting) = setting
                && !old.current.annotations().any(|stored| stored == (name, text))
            {
                return Err(problem_with_annotation(family, setting, name, text));
            }
        }
        Ok(())
    }

    /// Says that an annotation has no effect, and why if it is the argument of a setting.
    pub fn remark_on_annotation(&self, family: Family, name: &str) -> String {
        match self.later_setting_of(family, name) {
            Some(Setting { key, .. }) => {
                format!(
                    "No effect. It was stored before {key} became a setting, which applies only if you set it."
                )
            }
            None => "No effect.".to_owned(),
        }
    }

    /// Whether the object has the argument of this setting as an annotation.
    pub(super) fn has_annotation_for(&self, setting: &Setting) -> bool {
        setting.is_later() && self.current.annotations().any(|(name, _)| setting.has_argument(name))
    }

    fn later_setting_of(&self, family: Family, argument: &str) -> Option<&'static Setting> {
        self.object_type(family).setting_of_argument(argument).filter(|setting| setting.is_later())
    }
}

impl Settings {
    /// The first version of the state machine that has all of these keys. Unknown keys and annotations do not count.
    pub fn since(&self) -> u32 {
        let later =
            crate::table::ALL.iter().filter(|setting| setting.is_later() && self.get(setting).is_some());

        later.map(|setting| setting.since).max().unwrap_or(Setting::SINCE_FIRST)
    }
}

#[cfg(test)]
mod tests {
    use crate::table::LATER;
    use crate::{Declaration, Family, Problem, Settings};
    use serde_json::json;

    const QUEUE: Family = Family::Queue;
    const BEFORE: u32 = LATER.since - 1;

    /// The declaration of a client that sends `x-later`.
    fn declared_with(value: serde_json::Value) -> Declaration {
        let arguments = [("x-later".to_owned(), value)].into_iter().collect();

        Declaration::new(&Settings::from_arguments(QUEUE, &arguments).unwrap()).or_type("classic")
    }

    /// The declaration that a release without the setting has stored for such a client.
    fn stored_earlier(text: &str) -> Declaration {
        Declaration::new(&Settings::new().annotation("x-later", Some(text))).or_type("classic")
    }

    #[test]
    fn setting_is_unknown_before_its_version() {
        let declaration = declared_with(json!(true));
        assert_eq!(declaration.since(), LATER.since);
        assert_eq!(declaration.check_at(QUEUE, BEFORE).unwrap_err().problem, Problem::Unknown);
        assert_eq!(declaration.check_at(QUEUE, LATER.since), Ok(()));

        let change = |version| Declaration::NONE.changed_at(QUEUE, &Settings::new().later(true), version);
        assert_eq!(change(BEFORE).unwrap_err().problem, Problem::Unknown);
        assert!(change(LATER.since).is_ok());
    }

    #[test]
    fn argument_is_an_annotation_before_its_version() {
        let declaration = stored_earlier("true");

        assert_eq!(declaration.since(), 1);
        assert_eq!(declaration.check_at(QUEUE, BEFORE), Ok(()));
        assert_eq!(declaration.check_new_annotations(&Declaration::NONE, QUEUE, BEFORE), Ok(()));
    }

    #[test]
    fn queue_with_the_annotation_can_be_declared_again_with_any_value() {
        for value in [json!(true), json!("yes"), json!([1])] {
            let again = declared_with(value);

            assert_eq!(again.check(QUEUE), Ok(()));
            assert_eq!(stored_earlier("true").compare(&again, QUEUE, false), Ok(()));
        }

        let without = Declaration::NONE.or_type("classic");
        assert!(without.compare(&declared_with(json!(true)), QUEUE, false).is_err());
    }

    #[test]
    fn new_queue_is_refused_for_an_invalid_value_or_the_annotation() {
        let error =
            |new: Declaration| new.check_new_annotations(&Declaration::NONE, QUEUE, LATER.since).unwrap_err();

        assert_eq!(error(declared_with(json!("yes"))).to_string(), "later must be true or false");
        assert_eq!(error(stored_earlier("true")).problem, Problem::NamesSetting);
    }

    #[test]
    fn queue_with_the_annotation_can_be_configured_and_can_lose_it() {
        let old = stored_earlier("true");
        let changes = [Settings::new().max_length(1), Settings::new().later(true)];

        for change in changes.into_iter().chain([Settings::new().annotation("x-later", None)]) {
            let new = old.changed_by(QUEUE, &change).unwrap();
            assert_eq!(new.check_new_annotations(&old, QUEUE, LATER.since), Ok(()));
        }
    }

    #[test]
    fn description_says_that_the_annotation_has_no_effect() {
        let old = stored_earlier("true");
        let shown = old.shown(QUEUE).into_iter().find(|shown| shown.setting == LATER).unwrap();

        assert_eq!(shown.value, false.into());
        assert!(
            old.remark_on_annotation(QUEUE, "x-later").starts_with("No effect. It was stored before later")
        );
        assert_eq!(old.remark_on_annotation(QUEUE, "x-team"), "No effect.");
    }
}
