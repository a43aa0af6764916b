//! Applies a [`SettingRemedy`] to a queue. Its form has one field, which is filled in.

use super::dialog::{Dialog, Field};
use super::{Done, queue_to_change, require_typed_name};
use crate::pages::SettingRemedy;
use crate::view::{Command, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::ConfigureMode;
use quorate_topology::Settings;

fn remedy_of(visit: &Visit) -> Result<SettingRemedy, Failure> {
    SettingRemedy::for_key(visit.params.get("setting"))
        .ok_or_else(|| Failure::invalid("no remedy has this setting"))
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
    let remedy = remedy_of(visit)?;
    let config = queue_to_change(visit).await?.config();
    let key = remedy.setting().key;

    let dialog = Dialog::of_queue(visit, remedy.label())
        .asking(remedy.question(&shorten(visit.name())), remedy.consequence(visit, &config))
        .fact("Undo", "Change the setting on the page of the queue.")
        .command(command(visit, remedy));
    let dialog = match remedy.hint() {
        Some(hint) => dialog.field(Field::with_value("value", key, value_of(visit, remedy)).hint(hint)),
        None => dialog.fact(key, remedy.value()),
    };

    if remedy.can_delete_messages(&config) {
        return Ok(dialog.dangerous(visit, "name of the queue", "Save, although it can delete messages"));
    }
    Ok(dialog)
}

pub(super) async fn apply(visit: &Visit) -> Result<Done, Failure> {
    let remedy = remedy_of(visit)?;
    if remedy.can_delete_messages(&queue_to_change(visit).await?.config()) {
        require_typed_name(visit)?;
    }

    let setting = remedy.setting();
    let value = setting.parse(value_of(visit, remedy));
    let mut settings = Settings::new();
    settings
        .insert(setting.key, value.map_err(|error| Failure::invalid(format!("{}: {error}", setting.key)))?);
    visit.client.configure_queue(visit.name(), &settings, ConfigureMode::KeepMessages).await?;

    let done = Done::new(visit.link_to("/queue", visit.name()), "The setting is saved.");
    Ok(done.with_command(&command(visit, remedy)))
}
