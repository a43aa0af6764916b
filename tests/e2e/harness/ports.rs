//! Allocates free loopback ports.

use anyhow::{Context, Result};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the ephemeral port range and separate from the ports of `quorate dev`, so that no other socket takes the port
/// of a stopped node before it restarts.
const RANGE: std::ops::Range<u16> = 12_000..20_000;

/// Number of ports that this process has handed out. Several clusters run at the same time, and none may get a port of
/// another one, even while the node that uses it is down.
static USED: AtomicU16 = AtomicU16::new(0);

/// The ports of one node.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub client: u16,
    pub peer: u16,
    pub http: u16,
    pub dashboard: u16,
    pub amqp: u16,
    pub mqtt: u16,
}

impl Ports {
    pub fn all(self) -> [u16; 6] {
        [self.client, self.peer, self.http, self.dashboard, self.amqp, self.mqtt]
    }
}

/// Returns the first of `count` consecutive ports on which nothing listens, and which this process has not handed out before.
pub fn free_block(count: u16) -> Result<u16> {
    let span = RANGE.end - RANGE.start;
    // Concurrent test processes start at different offsets.
    let start = u16::try_from(std::process::id().wrapping_mul(101) % u32::from(span))?;
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (0..span / count)
        .map(|_| (start + USED.fetch_add(count, Ordering::Relaxed) % span) % span)
        .filter(|first| first + count <= span)
        .map(|first| RANGE.start + first)
        .find(|first| (*first..first + count).all(is_free))
        .with_context(|| format!("no {count} consecutive ports are free"))
}

/// Returns ports on which nothing listens, for this number of nodes.
pub fn free_ports(nodes: usize) -> Result<Vec<Ports>> {
    let nodes = u16::try_from(nodes)?;
    let first = free_block(6 * nodes)?;
    let ports = |node: u16| {
        let client = first + 6 * node;
        Ports {
            client,
            peer: client + 1,
            http: client + 2,
            dashboard: client + 3,
            amqp: client + 4,
            mqtt: client + 5,
        }
    };
    Ok((0..nodes).map(ports).collect())
}
