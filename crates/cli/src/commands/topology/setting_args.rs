//! Builds the options for the settings of a topic or a queue from their table.

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use quorate_client::syntax::parse_arguments;
use quorate_topology::Setting;
use quorate_topology::ValueKind;
use quorate_topology::{Family, Form, SettingValue, Settings};

const HEADING: &str = "Settings";
const ARGUMENT: &str = "argument";
const ANNOTATION: &str = "annotation";

/// The settings that were given as options. Only a new object has options for the fixed ones.
#[derive(Debug, Default)]
pub(crate) struct SettingArgs<const IS_TOPIC: bool, const IS_NEW: bool>(pub(super) Settings);

pub(super) type NewTopicArgs = SettingArgs<true, true>;
pub(super) type TopicChangeArgs = SettingArgs<true, false>;
pub(super) type NewQueueArgs = SettingArgs<false, true>;
pub(super) type QueueChangeArgs = SettingArgs<false, false>;

impl<const IS_TOPIC: bool, const IS_NEW: bool> SettingArgs<IS_TOPIC, IS_NEW> {
    const FAMILY: Family = if IS_TOPIC { Family::Topic } else { Family::Queue };

    fn settings() -> impl Iterator<Item = &'static Setting> {
        Self::FAMILY
            .settings()
            .filter(|setting| setting.form != Form::Policy && (IS_NEW || !setting.is_fixed))
    }

    fn read(matches: &ArgMatches) -> Result<Settings, String> {
        let texts = |name| matches.get_many::<String>(name).into_iter().flatten().map(String::as_str);

        let arguments = serde_json::from_str(&parse_arguments(texts(ARGUMENT))?).unwrap_or_default();
        let mut settings =
            Settings::from_arguments(Self::FAMILY, &arguments).map_err(|error| error.to_string())?;

        for text in texts(ANNOTATION) {
            let (name, note) = text
                .split_once('=')
                .filter(|(name, _)| !name.is_empty())
                .ok_or("write --annotation KEY=VALUE, or KEY= to remove it")?;
            settings = settings.annotation(name, Some(note).filter(|note| !note.is_empty()));
        }

        for setting in Self::settings() {
            let Some(value) = matches.get_one::<SettingValue>(setting.key) else { continue };
            if settings.get(setting).is_some_and(|other| other != value) {
                return Err(format!("--{} differs from an --argument: give only one of them", setting.key));
            }
            settings.insert(setting.key, value.clone());
        }
        Ok(settings)
    }
}

impl<const IS_TOPIC: bool, const IS_NEW: bool> Args for SettingArgs<IS_TOPIC, IS_NEW> {
    fn augment_args(command: Command) -> Command {
        let repeated = |name| {
            Arg::new(name).long(name).action(ArgAction::Append).value_name("KEY=VALUE").help_heading(HEADING)
        };

        command
            .args(Self::settings().map(option))
            .arg(
                repeated(ARGUMENT)
                    .visible_alias("arguments")
                    .help("An AMQP argument, or a JSON object of them; may be repeated"),
            )
            .arg(repeated(ANNOTATION).help("Store a note, or remove it with KEY=; may be repeated"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_TOPIC: bool, const IS_NEW: bool> FromArgMatches for SettingArgs<IS_TOPIC, IS_NEW> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Self::read(matches).map(Self).map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, error))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn option(setting: &'static Setting) -> Arg {
    let choices = if let ValueKind::Choice(words) = setting.kind {
        format!(" [one of: {}]", words.join(", "))
    } else {
        String::new()
    };
    let help = format!("{} [initially: {}]{choices}", setting.summary, setting.describe_defaults());

    let option = Arg::new(setting.key)
        .long(setting.key)
        .help_heading(HEADING)
        .value_name(setting.kind.placeholder())
        .long_help(format!("{help}\n\n{}", setting.details).trim_end().to_owned())
        .help(help)
        .value_parser(move |text: &str| setting.parse(text));

    if setting.kind == ValueKind::Flag {
        option.num_args(0..=1).require_equals(true).default_missing_value("true")
    } else {
        option.allow_negative_numbers(true)
    }
}
