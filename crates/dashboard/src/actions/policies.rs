//! Sets and deletes policies. A change that removes messages is shown again with their number, and needs a confirmation.

use super::dialog::{Dialog, Field, Input};
use super::{Done, require_typed_name};
use crate::pages::Tab;
use crate::view::{Command, Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::{format_arguments, parse_arguments};
use quorate_client::{CallError, ConfigureMode, Reason, v1};

const APPLY_TO: [&str; 6] = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"];

pub(super) async fn set_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let host = visit.client.get_vhost_settings().await?;
    let target = target_of(visit);
    let may_change =
        if target.is_operator { host.may_change_operator_policies } else { host.may_change_policies };
    visit.require_that(may_change, "administer, or the tag policymaker")?;

    let is_target =
        |policy: &v1::Policy| policy.name == target.name && policy.is_operator == target.is_operator;
    let current = host.policies.into_iter().find(is_target).unwrap_or_default();

    let question = if target.is_operator { "Set an operator policy" } else { "Set a policy" };
    let definition = Field::new(
        visit,
        "definition",
        "Definition",
        &format_arguments(&current.definition).join("\n"),
    )
    .input(Input::Lines)
    .hint("One key on each line, such as max-length=1000, message-ttl=60000 or dead-letter-exchange=failed.");
    let priority = Field::new(visit, "priority", "Priority", &current.priority.to_string())
        .hint("Of the policies that match a name, only the one with the highest priority applies.");
    let mut dialog = Dialog::new(visit, Tab::Policies, "Save")
        .asking(question, "It applies at once to the matching queues and exchanges, and to new ones.")
        .field(Field::new(visit, "name", "Name", "").hint("It replaces a policy with the same name."))
        .field(
            Field::new(visit, "pattern", "Pattern", &current.pattern)
                .hint("A regular expression, such as ^orders."),
        )
        .field(Field::new(visit, "apply-to", "Apply to", &current.apply_to).choice(&APPLY_TO))
        .field(priority)
        .field(definition);

    // An invalid form is shown with the error of the change itself.
    if visit.is_submitted
        && let Ok(policy) = policy_of(visit)
        && let Ok(removed @ 1..) = visit.client.put_policy(policy, ConfigureMode::DryRun).await
    {
        // The viewer confirms exactly the values that the dry run has checked.
        dialog.fields.clear();
        for name in ["name", "pattern", "apply-to", "priority", "definition"] {
            dialog.target = dialog.target.with(name, visit.params.get(name));
            dialog = dialog.fact(name, visit.params.get(name));
        }
        return Ok(with_warning(dialog, visit, removed, "Save and remove the messages"));
    }
    Ok(dialog.command(visit.command("policy set", "NAME").argument("PATTERN").argument("KEY=VALUE")))
}

pub(super) async fn set(visit: &Visit) -> Result<Done, Failure> {
    let policy = policy_of(visit)?;
    let removed = visit.client.put_policy(policy.clone(), mode_of(visit)?).await.map_err(ask_to_confirm)?;

    let command = command_of(visit, "policy set")
        .argument(&policy.pattern)
        .argument(&policy.definition)
        .option("apply-to", &policy.apply_to)
        .option("priority", policy.priority);
    Ok(done(visit, "saved", removed).with_command(&command.flag("yes", removed > 0)))
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let removed = visit.client.delete_policy(target_of(visit), ConfigureMode::DryRun).await?;

    let dialog = Dialog::new(visit, Tab::Policies, "Delete")
        .asking(
            format!("Delete the policy {}?", shorten(visit.name())),
            "Its queues and exchanges get the next policy that matches them, if there is one.",
        )
        .command(command_of(visit, "policy delete").flag("yes", removed > 0));

    if removed > 0 {
        return Ok(with_warning(dialog, visit, removed, "Delete it and remove the messages"));
    }
    Ok(dialog.fact("Removed", "no messages"))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    let removed =
        visit.client.delete_policy(target_of(visit), mode_of(visit)?).await.map_err(ask_to_confirm)?;

    Ok(done(visit, "deleted", removed))
}

/// The name and the kind of the policy that the request is about.
fn target_of(visit: &Visit) -> v1::Policy {
    let is_operator = visit.params.get("operator") == "true";

    v1::Policy { name: visit.name().to_owned(), is_operator, ..Default::default() }
}

fn policy_of(visit: &Visit) -> Result<v1::Policy, Failure> {
    let priority = visit.params.given("priority").unwrap_or("0").trim().parse();

    Ok(v1::Policy {
        pattern: visit.params.get("pattern").to_owned(),
        apply_to: visit.params.given("apply-to").unwrap_or("all").to_owned(),
        priority: priority.map_err(|_| Failure::invalid("the priority is not a whole number"))?,
        definition: parse_arguments(visit.params.get("definition").lines()).map_err(Failure::invalid)?,
        ..target_of(visit)
    })
}

fn mode_of(visit: &Visit) -> Result<ConfigureMode, Failure> {
    if visit.params.find("confirm").is_none() {
        return Ok(ConfigureMode::KeepMessages);
    }

    require_typed_name(visit).map(|()| ConfigureMode::AllowDeletion)
}

fn ask_to_confirm(error: CallError) -> Failure {
    if error.refusal().reason == Reason::WouldDeleteMessages { Failure::Unconfirmed } else { error.into() }
}

fn with_warning(dialog: Dialog, visit: &Visit, removed: u64, button: &str) -> Dialog {
    let question = format!("This removes {}. Continue?", removed.counted_exactly("waiting message"));

    dialog.asking(question, "They exceed the new limits of their queues. This cannot be undone.").dangerous(
        visit,
        "name of the policy",
        button,
    )
}

fn command_of(visit: &Visit, subcommand: &str) -> Command {
    visit.command(subcommand, visit.name()).flag("operator", target_of(visit).is_operator)
}

fn done(visit: &Visit, verb: &str, removed: u64) -> Done {
    let mut text = format!("The policy {} is {verb}.", shorten(visit.name()));
    if removed > 0 {
        text += &format!(" That removed {}.", removed.counted_exactly("message"));
    }

    Done::new(visit.link("/policies"), text)
}
