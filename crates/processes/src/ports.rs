//! Port allocation for a cluster that runs on this host.

use std::net::{Ipv4Addr, TcpListener};
use thiserror::Error;

/// Where to search for free ports. The range is below the ephemeral ports (from 32,768 on Linux, 49,152 on macOS), so
/// that an outgoing connection cannot take the port of a node while that node is down.
const SEARCH_RANGE: std::ops::Range<u16> = 20_000..32_000;

/// Distance between the ranges of client, peer, HTTP, dashboard, AMQP and MQTT ports in [`Ports::from_base`]. The number of
/// nodes must be less than this.
const STRIDE: u16 = 10;

/// The ports of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// The port for clients.
    pub client: u16,
    /// The port for other nodes.
    pub peer: u16,
    /// The port for metrics and health checks.
    pub http: u16,
    /// The port for the dashboard.
    pub dashboard: u16,
    /// The port for AMQP clients.
    pub amqp: u16,
    /// The port for MQTT clients.
    pub mqtt: u16,
    /// A second port for the dashboard and the management API.
    pub management: Option<u16>,
}

/// Why ports could not be allocated.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PortsError {
    /// The ranges of client, peer, HTTP, dashboard, AMQP and MQTT ports are too small for this many nodes.
    #[error("a base port has room for at most {} nodes, but {nodes} were requested", STRIDE - 1)]
    TooManyNodes {
        /// Number of nodes.
        nodes: u16,
    },
    /// The base port is too close to 65,535 for all six port ranges.
    #[error("the base port {base} leaves no room for {nodes} nodes: choose one below {max}")]
    BaseTooHigh {
        /// The requested base port.
        base: u16,
        /// Number of nodes.
        nodes: u16,
        /// The lowest base port that is too high.
        max: u16,
    },
    /// There are not enough free ports.
    #[error("no {needed} free ports between {} and {}", SEARCH_RANGE.start, SEARCH_RANGE.end)]
    NoneFree {
        /// Number of ports needed.
        needed: u16,
    },
}

impl Ports {
    /// Assigns fixed ports: client ports start at `base`, peer ports at `base + 10`, HTTP ports at `base + 20`,
    /// dashboard ports at `base + 30`, AMQP ports at `base + 40`, and MQTT ports at `base + 50`.
    ///
    /// # Errors
    /// [`PortsError::TooManyNodes`] and [`PortsError::BaseTooHigh`].
    pub fn from_base(base: u16, nodes: u16) -> Result<Vec<Self>, PortsError> {
        if nodes >= STRIDE {
            return Err(PortsError::TooManyNodes { nodes });
        }
        let max = u16::MAX - 6 * STRIDE;
        if base >= max {
            return Err(PortsError::BaseTooHigh { base, nodes, max });
        }
        let ports = |client| Self {
            client,
            peer: client + STRIDE,
            http: client + 2 * STRIDE,
            dashboard: client + 3 * STRIDE,
            amqp: client + 4 * STRIDE,
            mqtt: client + 5 * STRIDE,
            management: None,
        };
        Ok((base..base + nodes).map(ports).collect())
    }

    /// The ports that every node has.
    pub fn all(self) -> [u16; 6] {
        [self.client, self.peer, self.http, self.dashboard, self.amqp, self.mqtt]
    }

    /// Finds ports that are free, without reserving them. The search starts at an offset derived from the process id,
    /// so that two clusters started at the same time rarely choose the same ports.
    ///
    /// # Errors
    /// [`PortsError::NoneFree`].
    pub fn find_free(nodes: u16) -> Result<Vec<Self>, PortsError> {
        let span = u32::from(SEARCH_RANGE.end - SEARCH_RANGE.start);
        let offset = std::process::id().wrapping_mul(97) % span;
        let mut free = (0..span)
            .filter_map(|i| u16::try_from((offset + i) % span).ok().map(|p| SEARCH_RANGE.start + p))
            .filter(|&port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok());
        let mut next = || free.next().ok_or(PortsError::NoneFree { needed: 6 * nodes });
        (0..nodes)
            .map(|_| {
                Ok(Self {
                    client: next()?,
                    peer: next()?,
                    http: next()?,
                    dashboard: next()?,
                    amqp: next()?,
                    mqtt: next()?,
                    management: None,
                })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn base_port_gives_the_documented_blocks() {
        let ports = Ports::from_base(7411, 3).unwrap();
        assert_eq!(
            ports[0],
            Ports {
                client: 7411,
                peer: 7421,
                http: 7431,
                dashboard: 7441,
                amqp: 7451,
                mqtt: 7461,
                management: None
            }
        );
        assert_eq!(
            ports[2],
            Ports {
                client: 7413,
                peer: 7423,
                http: 7433,
                dashboard: 7443,
                amqp: 7453,
                mqtt: 7463,
                management: None
            }
        );
        assert!(matches!(Ports::from_base(65_530, 3), Err(PortsError::BaseTooHigh { .. })));
        assert_eq!(Ports::from_base(7411, 10), Err(PortsError::TooManyNodes { nodes: 10 }));
    }

    #[test]
    fn free_ports_are_distinct() {
        let ports = Ports::find_free(5).unwrap();
        let all: BTreeSet<u16> = ports.iter().flat_map(|p| p.all()).collect();
        assert_eq!(all.len(), 30);
    }
}
