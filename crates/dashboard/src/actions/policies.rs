//! Sets, renames and deletes policies. A change that removes messages, or that may be a mistake, needs a confirmation.

use super::dialog::Dialog;
use super::fate::Fate;
use super::field::{Field, Input, edited, original, resulting};
use super::policy_removals::Removals;
use super::preview::Preview;
use super::{Done, deletion_mode};
use crate::pages::Tab;
use crate::view::{Command, Count, shorten, without_grouping};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::{format_arguments, parse_arguments};
use quorate_client::v1;
use quorate_topology::{Family, table};
use serde_json::Value as Json;

const APPLY_TO: [&str; 6] = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"];

/// The stored policies of the kind that the request is about.
struct Policies {
    all: Vec<v1::Policy>,
    /// The policy whose form was opened. `None` in the form for a new one.
    former: Option<v1::Policy>,
}

pub(super) async fn set_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let policies = Policies::load(visit).await?;
    let form = form(visit, policies.former.as_ref());
    if !visit.is_submitted {
        return Ok(form);
    }

    let review = async {
        let request = policies.request(visit)?;
        let policy = request.policy.clone().unwrap_or_default();
        let removals = Removals::of(visit, request).await?;

        Ok((removals, destination_of(visit, &policy).await?, policy))
    };
    Ok(match review.await {
        Ok((removals, destination, policy)) => {
            with_warnings(form, visit, &policies, &policy, &removals, &destination)
        }
        Err(failure) => form.refusing(failure),
    })
}

pub(super) async fn set(visit: &Visit) -> Result<Done, Failure> {
    let request = Policies::load(visit).await?.request(visit)?;
    let removed = visit.client.change_policy(request.clone(), deletion_mode(visit)).await?.removed_messages;

    let policy = request.policy.unwrap_or_default();
    let verb = match request.former_name.as_str() {
        "" => "saved".to_owned(),
        former => format!("saved, and {} no longer exists", shorten(former)),
    };
    Ok(done(visit, &policy.name, &verb, removed).with_command(&set_command(visit, &policy, removed)))
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let removals = Removals::of(visit, deletion(visit)).await?;
    let policy = Policies::load(visit).await?.former;

    let dialog = Dialog::new(visit, Tab::Policies, "Delete a policy")
        .button("Delete")
        .about(removals.add_to(Preview::of(&policy)))
        .command(command_of(visit, "policy delete", visit.name()).flag("yes", removals.total > 0));
    let dialog = removals.warn(dialog, visit, "Delete it and remove the messages").warning(
        format!("Delete the policy {}?", shorten(visit.name())),
        "The queues and exchanges of the policy get the next one that matches them, if there is one.",
    );

    Ok(if removals.total == 0 { dialog.fact("Removed", "no messages") } else { dialog })
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    let removed = visit.client.change_policy(deletion(visit), deletion_mode(visit)).await?.removed_messages;

    Ok(done(visit, visit.name(), "deleted", removed))
}

impl Policies {
    async fn load(visit: &Visit) -> Result<Self, Failure> {
        let host = visit.client.get_vhost_settings().await?;
        let may_change =
            if is_operator(visit) { host.may_change_operator_policies } else { host.may_change_policies };
        visit.require_that(may_change, "administer, or the tag policymaker")?;

        let mut all = host.policies;
        all.retain(|policy| policy.is_operator == is_operator(visit));

        // The field `name` of the form overrides the parameter of its URL.
        let former = all.iter().find(|policy| policy.name == visit.url.params().get("name")).cloned();
        Ok(Self { all, former })
    }

    /// The change that the submitted form asks for.
    fn request(&self, visit: &Visit) -> Result<v1::ChangePolicyRequest, Failure> {
        let former = self.former.as_ref();
        let stored_priority = former.map(|policy| policy.priority.to_string());
        let priority = resulting(visit, "priority", stored_priority.as_deref()).map(str::trim);
        let priority = without_grouping(priority.filter(|text| !text.is_empty()).unwrap_or("0")).parse();

        let policy = v1::Policy {
            name: match former {
                Some(policy) if edited(visit, "name").is_none() => policy.name.clone(),
                _ => visit.name().trim().to_owned(),
            },
            is_operator: is_operator(visit),
            pattern: resulting(visit, "pattern", former.map(|policy| &*policy.pattern))
                .unwrap_or_default()
                .to_owned(),
            apply_to: resulting(visit, "apply-to", former.map(|policy| &*policy.apply_to))
                .unwrap_or("all")
                .to_owned(),
            priority: priority.map_err(|_| Failure::invalid("the priority is not a whole number"))?,
            definition: match former {
                Some(policy) if edited(visit, "definition").is_none() => policy.definition.clone(),
                _ => parse_definition(visit.params.get("definition"))?,
            },
        };

        let former_name = former.map(|former| former.name.clone()).filter(|name| *name != policy.name);
        Ok(v1::ChangePolicyRequest {
            policy: Some(policy),
            former_name: former_name.unwrap_or_default(),
            ..Default::default()
        })
    }

    /// The policy that `new` would replace, although the form was not opened for it.
    fn replaced_by(&self, new: &v1::Policy) -> Option<&v1::Policy> {
        self.all.iter().find(|policy| policy.name == new.name && Some(*policy) != self.former.as_ref())
    }
}

fn form(visit: &Visit, former: Option<&v1::Policy>) -> Dialog {
    let verb = if former.is_some() { "Change" } else { "Add" };
    let title = format!("{verb} {} policy", if is_operator(visit) { "an operator" } else { "a" });
    let priority = former.map(|policy| policy.priority.to_string());
    let stored_lines = former.map(|policy| format_arguments(&policy.definition).join("\n"));

    let name = Field::editing(visit, "name", "Name", former.map(|policy| &*policy.name), "")
        .hint(if former.is_some() { "Another name renames the policy." } else { "" });
    let pattern = Field::editing(visit, "pattern", "Pattern", former.map(|policy| &*policy.pattern), "")
        .hint("A regular expression, such as ^orders.");
    let apply_to =
        Field::editing(visit, "apply-to", "Apply to", former.map(|policy| &*policy.apply_to), "all")
            .choice(&APPLY_TO);
    let priority = Field::editing(visit, "priority", "Priority", priority.as_deref(), "0")
        .hint("Of the policies that match a name, only the one with the highest priority applies.");
    let definition = Field::editing(visit, "definition", "Definition", stored_lines.as_deref(), "")
        .input(Input::Lines)
        .hint("One key on each line, such as max-length=1000, message-ttl=60000 or dead-letter-exchange=failed.");

    let mut dialog = Dialog::new(visit, Tab::Policies, &title)
        .button("Save")
        .asking(title, "It applies at once to the matching queues and exchanges, and to new ones.")
        .command(visit.command("policy set", "NAME").argument("PATTERN").argument("KEY=VALUE"));
    dialog.fields = vec![name, pattern, apply_to, priority, definition];

    // The field shows the viewer's edit, which would hide what somebody else has saved since.
    if let Some(stored) =
        stored_lines.filter(|lines| visit.is_submitted && lines != original(visit, "definition"))
    {
        dialog = dialog.fact("Saved definition", stored.replace('\n', ", "));
    }
    dialog.editing(visit, &former)
}

fn with_warnings(
    form: Dialog,
    visit: &Visit,
    policies: &Policies,
    policy: &v1::Policy,
    removals: &Removals,
    destination: &Fate,
) -> Dialog {
    let replaced = policies.replaced_by(policy);
    let preview = Preview::of(&(&policies.former, replaced, destination));
    let mut dialog =
        removals.warn(form.about(removals.add_to(preview)), visit, "Save and remove the messages");

    if let Some(other) = replaced {
        let name = shorten(&other.name);
        let content =
            format!("the pattern {} and {}", other.pattern, format_arguments(&other.definition).join(", "));
        dialog = dialog.warning(
            format!("Replace the policy {name}?"),
            format!("Another policy is called {name}, with {content}. This one replaces it."),
        );
    }
    if policy.pattern.is_empty() && policies.former.as_ref().is_none_or(|former| !former.pattern.is_empty()) {
        dialog = dialog
            .warning("Apply the policy to every name?", "The pattern is empty, so it matches every name.");
    }
    if let Some((question, consequence)) = destination.warning() {
        dialog = dialog.warning(question, consequence);
    }

    dialog.commands = vec![set_command(visit, policy, removals.total)];
    dialog.with_fixed_input([
        ("Name", policy.name.clone()),
        ("Pattern", policy.pattern.clone()),
        ("Apply to", policy.apply_to.clone()),
        ("Priority", policy.priority.to_string()),
        ("Definition", format_arguments(&policy.definition).join(", ")),
    ])
}

/// A number may be written as the pages print it.
fn parse_definition(text: &str) -> Result<String, Failure> {
    let is_misfit =
        |key: &str, value| Family::Queue.setting(key.trim()).is_some_and(|one| one.parse(value).is_err());
    let lines = Vec::from_iter(text.lines().map(|line| match line.split_once('=') {
        Some((key, value)) if is_misfit(key, value) => format!("{key}={}", without_grouping(value.trim())),
        _ => line.to_owned(),
    }));

    parse_arguments(lines.iter().map(String::as_str)).map_err(Failure::invalid)
}

/// Looks up where a policy sends dead letters.
async fn destination_of(visit: &Visit, policy: &v1::Policy) -> Result<Fate, Failure> {
    let definition: Json = serde_json::from_str(&policy.definition).unwrap_or_default();
    let exchange = definition[table::DEAD_LETTER_EXCHANGE.key].as_str();

    Fate::of(visit, exchange, definition[table::DEAD_LETTER_ROUTING_KEY.key].as_str()).await
}

fn deletion(visit: &Visit) -> v1::ChangePolicyRequest {
    let policy =
        v1::Policy { name: visit.name().to_owned(), is_operator: is_operator(visit), ..Default::default() };

    v1::ChangePolicyRequest { policy: Some(policy), delete: true, ..Default::default() }
}

fn is_operator(visit: &Visit) -> bool {
    visit.params.get("operator") == "true"
}

fn set_command(visit: &Visit, policy: &v1::Policy, removed: u64) -> Command {
    command_of(visit, "policy set", &policy.name)
        .argument(&policy.pattern)
        .argument(&policy.definition)
        .option("apply-to", &policy.apply_to)
        .option("priority", policy.priority)
        .flag("yes", removed > 0)
}

fn command_of(visit: &Visit, subcommand: &str, name: &str) -> Command {
    visit.command(subcommand, name).flag("operator", is_operator(visit))
}

fn done(visit: &Visit, name: &str, verb: &str, removed: u64) -> Done {
    let mut text = format!("The policy {} is {verb}.", shorten(name));
    if removed > 0 {
        text += &format!(" That removed {}.", removed.counted_exactly("message"));
    }

    Done::new(visit.link("/policies"), text)
}
