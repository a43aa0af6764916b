//! Derives the problems of MQTT sessions, shared subscriptions and budgets from the status of a group.

use super::problems::problem;
use quorate_types::mqtt::ClientId;
use quorate_wire::v1::{Group, Problem, Severity};

/// `name` describes the group.
pub(super) fn mqtt_problems(group: &Group, name: &str) -> Vec<Problem> {
    let mut problems = Vec::new();

    if group.holds_devices {
        let text = format!(
            "{name}: the MQTT devices of a user must wait with their publishes, because that user is far beyond its budget"
        );
        let advice = "find the backlogs with `quorate mqtt sessions --largest-first` and `quorate queue list`. Consume or delete them, or add disk space or memory. The log names the user";
        problems.push(problem(Severity::Warning, "DEVICES_HELD", text, advice));
    }
    if !group.absent_subscribers.is_empty() {
        let text = format!(
            "{name}: these MQTT sessions or shared subscriptions have no client, and are far behind: {}",
            join_subscribers(&group.absent_subscribers)
        );
        let advice = "start their clients, or remove unused sessions with `quorate mqtt delete-session`. `quorate mqtt sessions --absent --largest-first` lists all absent sessions";
        problems.push(problem(Severity::Notice, "SUBSCRIBERS_ABSENT", text, advice));
    }
    if !group.forbidden_sessions.is_empty() {
        let text = format!(
            "{name}: messages wait in these MQTT sessions, because their subscriptions were forbidden at their delivery: {}",
            join_subscribers(&group.forbidden_sessions)
        );
        let advice = "correct `read` with `quorate permission set-topic`, unless you have done so. Each client receives its messages when it is connected, which ends this warning. If the change was intended, remove the sessions with `quorate mqtt delete-session`";
        problems.push(problem(Severity::Warning, "SUBSCRIPTIONS_FORBIDDEN", text, advice));
    }

    if !group.full_sessions.is_empty() {
        let text = format!(
            "{name}: these MQTT sessions are full or far behind, and miss messages: {}",
            join_subscribers(&group.full_sessions)
        );
        let advice = "check the devices with `quorate mqtt sessions`. Delete the sessions of retired ones, or give them a higher length limit with a policy";
        problems.push(problem(Severity::Notice, "SESSIONS_FULL", text, advice));
    }
    problems
}

/// Names a session by its client ID, and a shared subscription by its queue.
fn join_subscribers(queues: &[String]) -> String {
    let names =
        queues.iter().map(|queue| ClientId::of_queue(queue).map_or_else(|| queue.clone(), String::from));

    Vec::from_iter(names).join(", ")
}
