//! Builds the options for the settings of a topic or a queue from their [`SettingTable`].

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use quorate_client::{Setting, SettingTable, ValueForm};

/// The settings that were given as options.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SettingArgs<S>(pub(super) S);

impl<S: SettingTable> Args for SettingArgs<S> {
    fn augment_args(command: Command) -> Command {
        command.args(S::ALL.iter().map(option))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: SettingTable> FromArgMatches for SettingArgs<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in S::ALL {
            if let Some(text) = matches.get_one::<String>(setting.option) {
                setting
                    .set(&mut self.0, text)
                    .map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, error))?;
            }
        }
        Ok(())
    }
}

fn option<S: SettingTable>(setting: &'static Setting<S>) -> Arg {
    let help = format!("{} [initially: {}]", setting.summary, setting.initial);
    let mut option = Arg::new(setting.option).long(setting.option).help(&help);
    if !setting.details.is_empty() {
        option = option.long_help(format!("{help}.\n\n{}", setting.details));
    }

    match setting.form {
        ValueForm::Boolean => option
            .value_name("BOOL")
            .value_parser(["true", "false"])
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        ValueForm::Choice(words) => {
            option.value_name("CHOICE").value_parser(PossibleValuesParser::new(words))
        }
        // The text is already checked here, so that clap names the option in the error.
        ValueForm::Text(placeholder) => option
            .value_name(placeholder)
            .value_parser(move |text: &str| setting.set(&mut S::default(), text).map(|()| text.to_owned())),
    }
}
