//! Policies in RabbitMQ's JSON form, and the preview of a change of policies.

use super::fields::Fields;
use super::objects::short_string;
use super::steps::call_all;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::data::gateway::Gateway;
use crate::vhost::host_settings::HostSettings;
use quorate_auth::NameMatcher;
use quorate_machine::{Answer, ConfigureMode, Entity, Op, VhostOp};
use quorate_topology::{Policy, PolicyKind, SettingValue, Settings};
use quorate_types::{GroupId, Reason, Refusal};
use serde_json::{Value as Json, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often a request looks whether the leader has applied new policies.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Parses a policy. The caller must check its keys.
pub(super) fn parse_policy(kind: PolicyKind, name: &str, fields: Fields<'_>) -> Result<Policy, Refusal> {
    checked(Policy {
        kind,
        name: name.to_owned(),
        pattern: fields.text("pattern")?.to_owned(),
        apply_to: fields.optional_text("apply-to")?.unwrap_or_default().to_owned(),
        priority: fields.integer("priority")?.unwrap_or(0),
        definition: parse_definition(fields.map("definition")?),
        chosen_by: None,
    })
}

pub(crate) fn parse_definition(keys: impl IntoIterator<Item = (String, Json)>) -> Settings {
    keys.into_iter().map(|(key, value)| (key, parse_value(&value))).collect()
}

/// Checks the name, the pattern and the values. An empty `apply_to` means all objects.
pub(crate) fn checked(mut policy: Policy) -> Result<Policy, Refusal> {
    if policy.apply_to.is_empty() {
        "all".clone_into(&mut policy.apply_to);
    }

    short_string(&policy.name)?;
    NameMatcher::of_regex(&policy.pattern)?;
    policy.check_values()?;
    Ok(policy)
}

/// Parses a policy that is set on its own.
pub fn parse_single_policy(kind: PolicyKind, name: &str, fields: Fields<'_>) -> Result<Policy, Refusal> {
    check_single_policy(parse_policy(kind, name, fields)?)
}

/// Unlike an import, this refuses a key that would have no effect.
pub(crate) fn check_single_policy(policy: Policy) -> Result<Policy, Refusal> {
    if policy.definition.is_empty() {
        return Err(Refusal::invalid("the definition of a policy must have at least one key"));
    }

    for (key, _) in policy.definition.iter() {
        if let Some(problem) = policy.kind.problem_with_key(key) {
            return Err(Refusal::invalid(format_args!("invalid key {key}: {problem}")));
        }
    }

    Ok(policy)
}

/// A policy in RabbitMQ's JSON form.
pub fn policy_json(virtual_host: &str, policy: &Policy) -> Json {
    let Policy { name, pattern, apply_to, priority, .. } = policy;

    json!({
        "name": name,
        "pattern": pattern,
        "apply-to": apply_to,
        "priority": priority,
        "definition": policy.definition.to_json(),
        "vhost": virtual_host,
    })
}

/// Only keys that Quorate skips have values of other types, such as `ha-params`.
fn parse_value(value: &Json) -> SettingValue {
    SettingValue::from_json(value).filter(|_| !value.is_null()).unwrap_or(SettingValue::Flag(false))
}

/// The operations that the leader proposes for the objects of a catalog if the virtual host has these settings.
pub(crate) async fn policy_operations(catalog: &Catalog, settings: &HostSettings) -> Vec<VhostOp> {
    let mut ops = Vec::new();

    for (name, topic) in &catalog.topics {
        ops.extend(settings.assign_policies(Entity::Topic(name.clone()), &topic.declaration));
        tokio::task::consume_budget().await;
    }
    for (name, queue) in &catalog.queues {
        ops.extend(settings.assign_policies(Entity::Queue(name.clone()), &queue.declaration));
        tokio::task::consume_budget().await;
    }

    ops
}

/// The result of a dry run of changes of settings.
#[derive(Default)]
pub(crate) struct Preview {
    /// Number of waiting messages that the changes would remove.
    pub(crate) removed_messages: u64,
    /// The queues and topics that would lose messages, with their numbers.
    pub(crate) removals: Vec<(Entity, u64)>,
    /// The objects that cannot have their new settings, with the reasons.
    pub(crate) refused: Vec<(String, Refusal)>,
    /// The topics and queues that would change.
    accepted: Vec<String>,
}

impl Preview {
    /// Asks a virtual host what the operations, which configure its objects, would do.
    pub(crate) async fn new(gateway: &Gateway, group: GroupId, ops: Vec<VhostOp>) -> Result<Self, Refusal> {
        let dry_runs: Vec<Op> = ops.iter().cloned().map(dry_run).collect();
        let replies = call_all(gateway, group, &dry_runs).await?;

        let mut preview = Self::default();
        for (op, reply) in ops.iter().zip(replies) {
            let VhostOp::Configure { object, .. } = op else { continue };
            let name = object.name().to_owned();

            match reply {
                Ok(Answer::Configured(deletion)) => {
                    preview.removed_messages += deletion.messages;
                    preview
                        .removals
                        .extend((deletion.messages > 0).then(|| (object.clone(), deletion.messages)));
                    preview.accepted.push(name);
                }
                Err(refusal) if !matches!(refusal.reason, Reason::TopicNotFound | Reason::QueueNotFound) => {
                    preview.refused.push((name, refusal))
                }
                _ => {}
            }
        }

        Ok(preview)
    }

    /// Waits until the leader has applied the current policies to the objects that accepted the dry run.
    ///
    /// # Errors
    /// A retryable refusal if there is no progress within the operation timeout. The leader continues anyway.
    pub(crate) async fn wait_until_applied(&self, gateway: &Gateway, vhost: &str) -> Result<(), Refusal> {
        if self.accepted.is_empty() {
            return Ok(());
        }

        let names = || Names::Only(self.accepted.clone());

        let mut deadline = gateway.deadline();
        let mut pause = POLL_INTERVAL;
        let mut fewest_left = self.accepted.len();

        while Instant::now() < deadline {
            sleep(pause).await;

            let started_at = Instant::now();
            let catalog = Catalog::fetch(gateway, vhost, names(), names()).await?;
            let left =
                policy_operations(&catalog, &Catalog::fetch_settings(gateway, vhost).await?).await.len();
            if left == 0 {
                return Ok(());
            }

            if left < fewest_left {
                fewest_left = left;
                deadline = gateway.deadline();
            }
            // With many objects, looking must not take the processor away from the leader.
            pause = POLL_INTERVAL + 2 * started_at.elapsed();
        }

        Err(Refusal::new(Reason::NotReady, "the policies are stored, but do not apply to all queues yet"))
    }
}

fn dry_run(mut op: VhostOp) -> Op {
    if let VhostOp::Configure { mode, .. } = &mut op {
        *mode = ConfigureMode::DryRun;
    }

    op.into()
}
