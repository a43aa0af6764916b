//! Applies a [`SettingRemedy`] to a queue. Its form has at most one field, which is filled in.

use super::dialog::Dialog;
use super::fate::Fate;
use super::field::{Field, submitted};
use super::preview::Preview;
use super::{Done, queue_to_change};
use crate::pages::SettingRemedy;
use crate::view::{Command, shorten, without_grouping};
use crate::visit::{Failure, Visit};
use quorate_client::{ConfigureMode, v1};
use quorate_topology::{Declaration, Family, SettingValue, Settings};

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (remedy, queue) = remedy_of(visit).await?;
    let declaration = queue.settings();
    let config = declaration.queue_config();
    let key = remedy.setting().key;

    let proposed = remedy.changes(&declaration, &remedy.value(&config)).map_err(Failure::invalid)?;
    let mut dialog = Dialog::of_queue(visit, remedy.label())
        .asking(remedy.question(&shorten(visit.name())), remedy.consequence(&config))
        .confirming(Preview::of_queue(&queue))
        .command(command(visit, &proposed));

    for (other, value) in options(&proposed).filter(|(other, _)| *other != key) {
        dialog = dialog.fact(other, format!("{value}. {}", SettingRemedy::explain(other)));
    }
    let exchange = config.dead_letter_topic.as_ref().map(|name| name.as_str());
    let routing_key = config.dead_letter_routing_key.as_ref().map(|key| key.as_str());
    match Fate::of(visit, exchange, routing_key).await? {
        Fate::Missing(place) => {
            dialog = dialog.fact("Warning", format!("Dead letters wait until you create {place}."))
        }
        Fate::Unbound(place) => {
            dialog = dialog.fact("Warning", format!("Dead letters wait until you bind a queue to {place}."))
        }
        Fate::Deleted | Fate::Circling | Fate::Moved(_) => {}
    }

    let value = value_of(visit, remedy, &declaration);
    let dialog = dialog.fact("Undo", "Change the settings on the page of the queue.");
    Ok(match remedy.hint() {
        Some(hint) => dialog.field(Field::with_value("value", key, &value).hint(hint)),
        None => dialog.fact(key, value),
    })
}

pub(super) async fn apply(visit: &Visit) -> Result<Done, Failure> {
    let (remedy, queue) = remedy_of(visit).await?;
    let declaration = queue.settings();

    let changes =
        remedy.changes(&declaration, &value_of(visit, remedy, &declaration)).map_err(Failure::invalid)?;
    visit.client.configure_queue(visit.name(), &changes, ConfigureMode::KeepMessages).await?;

    let done = Done::new(visit.link_to("/queue", visit.name()), "The setting is saved.");
    Ok(done.with_command(&command(visit, &changes)))
}

/// The remedy that the request names, and its queue.
async fn remedy_of(visit: &Visit) -> Result<(SettingRemedy, v1::Queue), Failure> {
    let remedy = SettingRemedy::for_key(visit.params.get("setting"))
        .ok_or_else(|| Failure::invalid("no remedy has this setting"))?;
    let queue = queue_to_change(visit).await?;

    if !remedy.helps(&queue.settings()) {
        return Err(Failure::invalid("this remedy does not fit the present settings of the queue"));
    }
    Ok((remedy, queue))
}

fn value_of(visit: &Visit, remedy: SettingRemedy, declaration: &Declaration) -> String {
    match submitted(visit, "value").filter(|_| remedy.hint().is_some()) {
        Some(typed) => without_grouping(typed.trim()),
        None => remedy.value(&declaration.queue_config()),
    }
}

/// The changes as the command line takes them.
fn options(changes: &Settings) -> impl Iterator<Item = (&str, String)> {
    changes.iter().filter_map(|(key, value)| {
        let setting = Family::Queue.setting(key)?;
        let is_reset = *value == SettingValue::Unset;

        Some((key, if is_reset { setting.reset_word().to_owned() } else { setting.format(value) }))
    })
}

fn command(visit: &Visit, changes: &Settings) -> Command {
    options(changes).fold(visit.command("queue configure", visit.name()), |command, (key, value)| {
        command.option(key, value)
    })
}
