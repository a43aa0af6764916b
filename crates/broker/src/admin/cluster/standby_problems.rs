//! The problems of a standby. No client depends on a standby, so none of them is critical.

use super::problems::{absence, problem};
use quorate_types::units::format_rounded_ms;
use quorate_wire::v1::{Node, Problem, Severity};

/// A standby that lags by more than this is reported, as in the alert `QuorateStandbyBehind`.
const LAG_MS_MAX: u64 = 60_000;

pub(super) fn standby_problems(node: &Node, step: &str) -> Vec<Problem> {
    let id = node.id;
    if node.leaving {
        return vec![problem(
            Severity::Notice,
            "LEAVING",
            format!("standby {id} is being removed"),
            "no action is needed",
        )];
    }
    if !node.reachable && node.not_ready_reason.is_empty() {
        let text =
            format!("standby {id} at {} does not answer, so an upgrade cannot finish", node.peer_address);
        return vec![problem(Severity::Warning, "STANDBY_DOWN", text, step)];
    }
    if let Some(absence) = absence(node, step) {
        return vec![absence];
    }

    let mut problems = Vec::new();
    if node.standby_lag_ms.is_none_or(|lag| lag > LAG_MS_MAX) {
        let text = match node.standby_lag_ms {
            Some(lag) => format!("standby {id} is {} behind", format_rounded_ms(lag)),
            None => format!(
                "the lag of standby {id} is unknown: it is still copying a group, or a group has no leader"
            ),
        };
        let advice = "wait if the standby has just started; otherwise check its disk, and the bandwidth of its network";
        problems.push(problem(Severity::Warning, "STANDBY_BEHIND", text, advice));
    }
    if node.disk_low || node.memory_high {
        let resource = if node.disk_low { "disk space" } else { "memory" };
        let advice = "give the standby more of it: a standby holds all groups, and would refuse publishes after a promotion";
        problems.push(problem(
            Severity::Warning,
            "STANDBY_FULL",
            format!("standby {id} is low on {resource}"),
            advice,
        ));
    }
    problems
}
