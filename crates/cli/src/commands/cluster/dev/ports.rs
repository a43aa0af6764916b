//! Chooses the ports of `quorate dev`.

use crate::output::failure::Failure;
use quorate_processes::Ports;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};

/// The client port of the first node. Commands connect to it by default.
pub(super) const DEFAULT_BASE_PORT: u16 = 7411;

/// The port that AMQP clients use if their URL names none.
const STANDARD_AMQP_PORT: u16 = 5672;

/// The port that MQTT clients use by default.
const STANDARD_MQTT_PORT: u16 = 1883;

/// The port on which tools expect RabbitMQ's management API.
const STANDARD_MANAGEMENT_PORT: u16 = 15672;

/// Returns the ports of each node.
///
/// Fails if a port is taken. Without this check, the nodes of another cluster could answer the readiness probes.
pub(super) fn choose(base_port: u16, nodes: u16) -> Result<Vec<Ports>, Failure> {
    let mut ports = Ports::from_base(base_port, nodes)?;

    if base_port == DEFAULT_BASE_PORT {
        // Clients of `amqp://localhost` may try IPv6 first, and must not reach another program there.
        let is_taken = |port| is_taken(Ipv4Addr::LOCALHOST, port) || is_taken(Ipv6Addr::LOCALHOST, port);
        prefer_standard_ports(ports.iter_mut().map(|node| &mut node.amqp), STANDARD_AMQP_PORT, is_taken);
        prefer_standard_ports(ports.iter_mut().map(|node| &mut node.mqtt), STANDARD_MQTT_PORT, is_taken);

        for (node, port) in ports.iter_mut().zip(STANDARD_MANAGEMENT_PORT..) {
            node.management = (!is_taken(port)).then_some(port);
        }
    }

    check_free(&ports)?;
    Ok(ports)
}

/// Replaces the ports of one protocol with `standard` and the numbers after it, unless one of those is taken.
fn prefer_standard_ports<'a>(
    ports: impl ExactSizeIterator<Item = &'a mut u16>,
    standard: u16,
    is_taken: impl Fn(u16) -> bool,
) {
    if (standard..).take(ports.len()).any(is_taken) {
        return;
    }

    for (port, number) in ports.zip(standard..) {
        *port = number;
    }
}

fn check_free(ports: &[Ports]) -> Result<(), Failure> {
    let all = ports.iter().flat_map(|ports| ports.all());
    let mut taken: Vec<u16> = all.filter(|port| is_taken(Ipv4Addr::LOCALHOST, *port)).collect();
    taken.sort_unstable();

    let taken: Vec<String> = taken.iter().map(u16::to_string).collect();
    let subject = match taken.as_slice() {
        [] => return Ok(()),
        [port] => format!("port {port} is"),
        ports => format!("ports {} are", ports.join(", ")),
    };
    let advice = "Stop it, or start a second cluster with another --base-port and --dir";
    let message = format!("{subject} already in use. Is another `quorate dev` running? {advice}");
    Err(Failure::CannotStart { code: "ADDRESS_IN_USE", message })
}

fn is_taken(host: impl Into<IpAddr>, port: u16) -> bool {
    TcpListener::bind((host.into(), port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amqp_ports(taken: u16) -> Vec<u16> {
        let mut ports = Ports::from_base(DEFAULT_BASE_PORT, 3).unwrap();
        prefer_standard_ports(ports.iter_mut().map(|node| &mut node.amqp), STANDARD_AMQP_PORT, |port| {
            port == taken
        });
        ports.iter().map(|node| node.amqp).collect()
    }

    #[test]
    fn standard_amqp_ports_are_used_only_if_all_are_free() {
        assert_eq!(amqp_ports(5675), [5672, 5673, 5674]);
        assert_eq!(amqp_ports(5672), [7451, 7452, 7453]);
        assert_eq!(amqp_ports(5674), [7451, 7452, 7453]);
    }
}
