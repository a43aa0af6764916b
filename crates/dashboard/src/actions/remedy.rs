//! Applies a [`SettingRemedy`] to a queue. Its form has one field, which is filled in.

use super::dialog::{Dialog, Field};
use super::{Done, queue_to_change};
use crate::pages::SettingRemedy;
use crate::view::{Command, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::ConfigureMode;
use quorate_topology::{QueueConfig, Settings};

/// The remedy that the request names, and the settings of its queue.
async fn remedy_of(visit: &Visit) -> Result<(SettingRemedy, QueueConfig), Failure> {
    let remedy = SettingRemedy::for_key(visit.params.get("setting"))
        .ok_or_else(|| Failure::invalid("no remedy has this setting"))?;
    let config = queue_to_change(visit).await?.config();

    if !remedy.helps(&config) {
        return Err(Failure::invalid("this remedy does not fit the present settings of the queue"));
    }
    Ok((remedy, config))
}

/// A crafted link must not fill in the value.
fn value_of(visit: &Visit, remedy: SettingRemedy) -> &str {
    let submitted = visit.params.find("value").filter(|_| visit.is_submitted && remedy.hint().is_some());

    submitted.map_or(remedy.value(), str::trim)
}

fn command(visit: &Visit, remedy: SettingRemedy) -> Command {
    visit.command("queue configure", visit.name()).option(remedy.setting().key, value_of(visit, remedy))
}

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (remedy, config) = remedy_of(visit).await?;
    let key = remedy.setting().key;

    let dialog = Dialog::of_queue(visit, remedy.label())
        .asking(remedy.question(&shorten(visit.name())), remedy.consequence(&config))
        .fact("Undo", "Change the setting on the page of the queue.")
        .command(command(visit, remedy));

    Ok(match remedy.hint() {
        Some(hint) => dialog.field(Field::with_value("value", key, value_of(visit, remedy)).hint(hint)),
        None => dialog.fact(key, remedy.value()),
    })
}

pub(super) async fn apply(visit: &Visit) -> Result<Done, Failure> {
    let (remedy, _) = remedy_of(visit).await?;

    let setting = remedy.setting();
    let value = setting.parse(value_of(visit, remedy));
    let mut settings = Settings::new();
    settings
        .insert(setting.key, value.map_err(|error| Failure::invalid(format!("{}: {error}", setting.key)))?);
    visit.client.configure_queue(visit.name(), &settings, ConfigureMode::KeepMessages).await?;

    let done = Done::new(visit.link_to("/queue", visit.name()), "The setting is saved.");
    Ok(done.with_command(&command(visit, remedy)))
}
