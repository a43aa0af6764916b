//! The name or address of a machine.

use serde::Serialize;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The longest DNS name and the longest label in it (RFC 1035 §2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A DNS name or an IP address. It needs no escaping in a TOML string or a shell command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Host(String);

impl Host {
    fn is_ipv6(&self) -> bool {
        self.0.contains(':')
    }

    /// Returns the host in the form that a colon may follow.
    pub(super) fn bracketed(&self) -> String {
        if self.is_ipv6() { format!("[{self}]") } else { self.to_string() }
    }

    pub(super) fn with_port(&self, port: u16) -> String {
        format!("{}:{port}", self.bracketed())
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => Err("other machines cannot connect to this address"),
            Ok(address) => Ok(Self(address.to_string())),
            Err(_) if is_dns_name(text) => Ok(Self(text.to_ascii_lowercase())),
            Err(_) => Err("expected a host name or an IP address, without a port"),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

fn is_dns_name(text: &str) -> bool {
    // A name that ends in a number is a mistyped IP address.
    let ends_in_number = text.rsplit('.').next().is_some_and(|label| label.parse::<u64>().is_ok());
    text.len() <= NAME_BYTES_MAX && text.split('.').all(is_label) && !ends_in_number
}

fn is_label(label: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.trim_matches('-') == label
        && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_and_addresses_are_accepted() {
        for (text, address) in
            [("A-1.example", "a-1.example:1"), ("10.0.0.1", "10.0.0.1:1"), ("::1", "[::1]:1")]
        {
            assert_eq!(text.parse::<Host>().unwrap().with_port(1), address);
        }
        for text in ["", "a:7411", "a,b", "a..b", "-a", "a\"", "$(a)", "10.0.0.256", "0.0.0.0"] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
