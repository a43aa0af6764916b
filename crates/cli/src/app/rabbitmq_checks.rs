//! Runs the health checks that Compose files have for RabbitMQ, such as `rabbitmq-diagnostics -q ping`, as `quorate health`.
//!
//! The image links `rabbitmq-diagnostics`, `rabbitmqctl` and `sh` to this program. Docker needs the last one for a check that is
//! written as one string. It is no shell: it accepts only these checks.

use std::ffi::OsString;
use std::path::Path;

/// The exit status of a shell for a missing command. Testcontainers concludes from it that an image has no shell.
pub(crate) const NOT_FOUND_STATUS: u8 = 127;

/// The error for any other use of the links.
pub(crate) const NOT_FOUND: &str = "error: this image has no shell, and runs only the health checks of RabbitMQ's tools, such as `rabbitmq-diagnostics ping`: see `quorate --help`";

const TOOLS: [&str; 2] = ["rabbitmq-diagnostics", "rabbitmqctl"];

const OPTIONS_WITH_VALUES: [&str; 6] = ["-t", "--timeout", "-n", "--node", "--formatter", "--erlang-cookie"];

const CHECKS: [&str; 10] = [
    "ping",
    "status",
    "is_running",
    "check_running",
    "check_local_alarms",
    "check_port_connectivity",
    "check_port_listener",
    "check_virtual_hosts",
    "node_health_check",
    "await_startup",
];

/// Returns the arguments with which to run this program, or `None` if a link was called for anything but a health check.
pub(crate) fn translate(arguments: Vec<OsString>) -> Option<Vec<OsString>> {
    let texts: Vec<String> = arguments.iter().map(|argument| argument.to_string_lossy().into()).collect();
    let words: Vec<&str> = texts.iter().map(String::as_str).collect();

    let options = match words[..] {
        [program, "-c", script] if file_name(program) == "sh" => options_of_script(script)?,
        [program, ..] if file_name(program) == "sh" || TOOLS.contains(&file_name(program)) => {
            options_of_check(&words)?
        }
        _ => return Some(arguments),
    };
    Some(["quorate".into(), "health".into()].into_iter().chain(options).collect())
}

/// Accepts `CHECK && CHECK || exit 1`, and its shorter forms.
fn options_of_script(script: &str) -> Option<Vec<OsString>> {
    let checks = Some(script.trim().trim_end_matches("|| exit 1"))
        .filter(|checks| !checks.contains([';', '|', '\n']))?;
    let options = checks.split("&&").map(|check| options_of_check(&Vec::from_iter(check.split_whitespace())));

    Some(options.collect::<Option<Vec<_>>>()?.concat())
}

/// The options of `quorate health` for one check.
fn options_of_check(words: &[&str]) -> Option<Vec<OsString>> {
    words.first().filter(|program| TOOLS.contains(&file_name(program)))?;
    let mut operands = words
        .windows(2)
        .filter(|pair| !OPTIONS_WITH_VALUES.contains(&pair[0]) && !pair[1].starts_with('-'))
        .map(|pair| pair[1]);

    match operands.next().filter(|command| CHECKS.contains(command))? {
        "check_port_listener" => Some(vec![format!("--listener={}", operands.next()?).into()]),
        _ => Some(Vec::new()),
    }
}

fn file_name(path: &str) -> &str {
    Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_of(words: &[&str]) -> Option<OsString> {
        Some(translate(words.iter().map(OsString::from).collect())?[1].clone())
    }

    #[test]
    fn usual_checks_become_the_health_command() {
        let both = "rabbitmq-diagnostics -q check_running && rabbitmq-diagnostics -q check_local_alarms";

        assert_eq!(command_of(&["rabbitmq-diagnostics", "-q", "ping"]).unwrap(), "health");
        assert_eq!(command_of(&["/bin/sh", "-c", "rabbitmqctl status || exit 1"]).unwrap(), "health");
        assert_eq!(command_of(&["/bin/sh", "-c", both]).unwrap(), "health");
        assert_eq!(command_of(&["/quorate", "status"]).unwrap(), "status");
    }

    #[test]
    fn other_commands_do_not_appear_to_succeed() {
        assert_eq!(command_of(&["sh"]), None);
        assert_eq!(command_of(&["rabbitmqctl", "add_vhost", "status"]), None);
        assert_eq!(command_of(&["sh", "-c", "rabbitmqctl await_startup && rabbitmqctl add_vhost a"]), None);
        assert_eq!(command_of(&["sh", "-c", "rabbitmqctl status ; rabbitmqctl add_vhost a"]), None);
    }
}
