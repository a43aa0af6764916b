//! The settings of links, and the list of the hosts that they may reach.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

/// The settings of the links that a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinksConfig {
    /// The servers to which links may connect. Default: none.
    pub allow: Vec<AllowRule>,
    /// Has a directory for each virtual host, with the passwords and certificates that its links name. Default: none.
    pub secrets_dir: Option<PathBuf>,
    /// When the messages that all links hold have this size, each link takes only one at a time. Default 256 MiB.
    pub memory_bytes_max: usize,
}

/// A server that a link connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// A name, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// Allows connections to some hosts, written as `HOST:PORT`.
///
/// The host is a name, an address, a network, `*.DOMAIN` or `*`. The port can be `*`. A wildcard in the host matches only public
/// addresses, because the owner of a name can point it at any address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AllowRule {
    hosts: Hosts,
    /// `None` stands for every port.
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Hosts {
    Name(String),
    /// The text after the `*`: empty, or a domain with a leading dot.
    Suffix(String),
    Network(IpNet),
}

impl Default for LinksConfig {
    fn default() -> Self {
        Self { allow: Vec::new(), secrets_dir: None, memory_bytes_max: 256 << 20 }
    }
}

impl LinksConfig {
    /// Whether a rule allows the endpoint at one of its addresses. Without an address: whether some address could be allowed.
    pub(crate) fn allows(&self, endpoint: &Endpoint, address: Option<IpAddr>) -> bool {
        let host = endpoint.host.to_ascii_lowercase();
        let address = address.or(host.parse().ok()).map(|address| address.to_canonical());

        let mut rules = self.allow.iter().filter(|rule| rule.port.is_none_or(|port| port == endpoint.port));
        rules.any(|rule| match &rule.hosts {
            Hosts::Name(name) => *name == host,
            Hosts::Suffix(suffix) => host.ends_with(suffix) && address.is_none_or(is_public),
            Hosts::Network(network) => address.is_none_or(|address| network.contains(&address)),
        })
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [first, second, third, _] = address.octets();
            // RFC 6598. Some clouds have their metadata service in this range.
            let is_shared = first == 100 && second & 0xC0 == 64;
            // RFC 6890. Private networks and another metadata service use the last two ranges.
            let is_special =
                matches!([first, second, third], [0 | 224.., _, _] | [192, 0, 0] | [198, 18 | 19, _]);

            !(address.is_private()
                || address.is_loopback()
                || address.is_link_local()
                || is_shared
                || is_special)
        }
        // Global unicast, without 6to4, which can embed a private IPv4 address.
        IpAddr::V6(address) => {
            let [first, ..] = address.segments();
            first & 0xE000 == 0x2000 && first != 0x2002
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl FromStr for AllowRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{text:?} is not HOST:PORT: use a value such as mq.example.com:5671, 10.0.0.0/24:* or *:443"
            )
        };
        let (host, port) = text.trim().rsplit_once(':').ok_or_else(invalid)?;
        let port = if port == "*" { None } else { Some(port.parse().map_err(|_| invalid())?) };

        let host = host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
        let hosts = if let Ok(network) = host.parse().or_else(|_| host.parse::<IpAddr>().map(IpNet::from)) {
            Hosts::Network(super::address_range::to_canonical(network))
        } else if host == "*" || host.strip_prefix("*.").is_some_and(is_host_name) {
            Hosts::Suffix(host[1..].to_owned())
        } else if is_host_name(&host) {
            Hosts::Name(host)
        } else {
            return Err(invalid());
        };
        Ok(Self { hosts, port })
    }
}

fn is_host_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

impl TryFrom<String> for AllowRule {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<AllowRule> for String {
    fn from(AllowRule { hosts, port }: AllowRule) -> Self {
        let port = port.map_or("*".to_owned(), |port| port.to_string());

        match hosts {
            Hosts::Name(name) => format!("{name}:{port}"),
            Hosts::Suffix(suffix) => format!("*{suffix}:{port}"),
            Hosts::Network(IpNet::V4(network)) => format!("{network}:{port}"),
            Hosts::Network(IpNet::V6(network)) => format!("[{network}]:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the rule allows port 443 of the host at this address.
    fn allows(rule: &str, host: &str, address: &str) -> bool {
        let rule: AllowRule = rule.parse().unwrap();
        assert_eq!(String::from(rule.clone()).parse(), Ok(rule.clone()));

        let config = LinksConfig { allow: vec![rule], ..LinksConfig::default() };
        config.allows(&Endpoint { host: host.to_owned(), port: 443 }, address.parse().ok())
    }

    #[test]
    fn rule_matches_its_hosts_and_its_port() {
        assert!(allows("mq.internal:443", "MQ.internal", "10.0.0.1"));
        assert!(allows("10.0.0.0/24:*", "mq.internal", "::ffff:10.0.0.1"));
        assert!(allows("[::ffff:10.0.0.1]:*", "mq.internal", "10.0.0.1"));
        assert!(allows("[fd00::/8]:443", "fd00::1", ""));
        assert!(allows("*.example.com:443", "a.example.com", "8.8.8.8"));

        assert!(!allows("mq.internal:5672", "mq.internal", "10.0.0.1"));
        assert!(!allows("10.0.0.0/24:*", "mq.internal", "10.0.1.1"));
        assert!(!allows("10.0.0.0/24:*", "10.0.1.1", ""));
        assert!(!allows("*.example.com:443", "badexample.com", "8.8.8.8"));
    }

    #[test]
    fn wildcard_matches_no_internal_address() {
        let v4 = [
            "127.0.0.1",
            "10.1.2.3",
            "169.254.169.254",
            "100.100.100.200",
            "0.0.0.0",
            "192.0.0.192",
            "198.19.0.1",
        ];
        let v6 = ["::1", "::", "::ffff:127.0.0.1", "fd00::1", "fe80::1", "64:ff9b::a00:1", "2002:a00:1::"];

        for address in v4.into_iter().chain(v6) {
            assert!(!allows("*:*", "a.example.com", address), "{address}");
        }
        assert!(allows("*:*", "a.example.com", "2606:4700::1"));
    }

    #[test]
    fn malformed_rule_is_refused() {
        for rule in ["", "host", ":80", "host:http", "a*b:80", "*example.com:80", "https://host:443"] {
            assert!(rule.parse::<AllowRule>().is_err(), "{rule}");
        }
    }
}
