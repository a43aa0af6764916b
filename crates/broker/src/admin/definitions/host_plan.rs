//! Plans the import of a virtual host's policies, limits and metadata.

use super::fields::Fields;
use super::file::Part;
use super::identity::Object;
use super::link_plan::link_kind_of;
use super::objects::{MAX_QUEUES, limit_change, metadata_changes};
use super::policies::parse_policy;
use super::steps::{Line, Report, Step};
use quorate_machine::{VhostConfig, VhostOp, VhostSetting};
use quorate_topology::{PolicyKind, is_mirroring_key};
use quorate_types::Refusal;
use std::collections::BTreeMap;

/// The components of the parameters that hold operator policies and limits.
pub(super) const OPERATOR_POLICY: &str = "operator_policy";
pub(super) const HOST_LIMITS: &str = "vhost-limits";

/// The changes of a virtual host's settings, each with the line that reports it.
#[derive(Default)]
pub(super) struct HostChanges {
    pub(super) settings: Vec<VhostSetting>,
    pub(super) lines: Vec<Line>,
}

impl HostChanges {
    /// Moves a change of the limit on queues into a step of its own.
    pub(super) fn take_queue_limit(&mut self, virtual_host: &str) -> Option<Step> {
        let object = Object::new("limit", virtual_host, MAX_QUEUES);
        let index = self.lines.iter().position(|line| line.is_about(&object))?;

        Some(Step::new(
            VhostOp::ConfigureVhost(vec![self.settings.remove(index)]),
            [self.lines.remove(index)],
        ))
    }
}

/// Compares the file with the current settings.
pub(super) fn plan(
    virtual_host: &str,
    part: &Part<'_>,
    current: &VhostConfig,
    report: &mut Report,
) -> HostChanges {
    let mut planner = Planner { virtual_host, report, wanted: BTreeMap::new() };

    for host in part.list("vhosts") {
        planner.add(Object::new("metadata", virtual_host, "of the virtual host"), metadata_changes(host));
        planner.add_limits(host.nested("limits"));
    }
    for policy in part.list("policies") {
        planner.add_policy(PolicyKind::User, policy, policy);
    }
    for parameter in part.list("parameters") {
        planner.add_parameter(parameter);
    }

    let mut changes = HostChanges::default();
    let mut changed = current.clone();
    for (object, settings) in planner.wanted {
        for setting in settings {
            let old = changed.replace(setting.clone());
            if old != setting {
                let is_new = old == VhostConfig::default().replace(setting.clone());
                changes.lines.push(if is_new {
                    object.clone().created()
                } else {
                    object.clone().changed("")
                });
                changes.settings.push(setting);
            }
        }
    }

    changes
}

struct Planner<'a> {
    virtual_host: &'a str,
    report: &'a mut Report,
    /// The last of two entries with one name applies.
    wanted: BTreeMap<Object, Vec<VhostSetting>>,
}

impl Planner<'_> {
    fn add(&mut self, object: Object, changes: Result<Vec<VhostSetting>, Refusal>) {
        if let Some(changes) = self.report.unless_skipped(&object, changes) {
            self.wanted.insert(object, changes);
        }
    }

    /// Links have a plan of their own. The value of a skipped parameter is never reported, because it can contain passwords.
    fn add_parameter(&mut self, parameter: Fields<'_>) {
        let component = parameter.label("component");

        match component {
            OPERATOR_POLICY => self.add_policy(PolicyKind::Operator, parameter, parameter.nested("value")),
            HOST_LIMITS => self.add_limits(parameter.nested("value")),
            _ if link_kind_of(component).is_some() => {}
            _ => self.report.skip(
                Object::of("parameters", self.virtual_host, parameter),
                "Quorate does not know this component",
            ),
        }
    }

    fn add_limits(&mut self, limits: Fields<'_>) {
        for name in limits.0.as_object().into_iter().flat_map(|limits| limits.keys()) {
            let change = limits.integer(name).and_then(|value| limit_change(name, value));
            self.add(Object::new("limit", self.virtual_host, name), change.map(|change| vec![change]));
        }
    }

    /// A policy is kept even if all of its keys are skipped, because it still hides the policies with a lower priority.
    fn add_policy(&mut self, kind: PolicyKind, entry: Fields<'_>, value: Fields<'_>) {
        let name = entry.label("name");
        let mut policy = entry.text("name").and_then(|name| parse_policy(kind, name, value));

        if let Ok(policy) = &mut policy {
            // RabbitMQ applies a policy with mirroring to no quorum queue and no stream. This key has only that effect.
            if policy.definition.iter().any(|(key, _)| key == "ha-mode") {
                policy
                    .definition
                    .insert("queue-mode", quorate_topology::SettingValue::Text("default".into()));
            }

            policy.definition = policy.definition.filtered(|key| {
                let Some(problem) = kind.problem_with_key(key) else { return true };
                let object = Object::new("policy key", self.virtual_host, format!("{key} of {name}"));

                if is_mirroring_key(key) {
                    self.report.ignore(object, problem);
                } else {
                    self.report.skip(object, problem);
                }
                false
            });
        }

        let list = if kind == PolicyKind::User { "policies" } else { "parameters" };
        self.add(
            Object::of(list, self.virtual_host, entry),
            policy.map(|policy| vec![VhostSetting::Policy(policy.into())]),
        );
    }
}
