//! A range of IP addresses in a setting.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::str::FromStr;

/// One IP address, or a network such as `10.0.0.0/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange(IpNet);

impl AddressRange {
    /// An IPv4 range also contains the IPv6 form of its addresses, which a port on `[::]` reports.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));

        network
            .map(|network| Self(to_canonical(network)))
            .map_err(|_| format!("{text:?} is not an IP address or a network such as 10.0.0.0/24"))
    }
}

/// Converts a network within `::ffff:0:0/96` to IPv4.
pub(super) fn to_canonical(network: IpNet) -> IpNet {
    let address = network.addr().to_canonical();
    let prefix = network.prefix_len().checked_sub(96).filter(|_| address.is_ipv4());

    prefix.and_then(|prefix| IpNet::new(address, prefix).ok()).unwrap_or(network)
}

impl TryFrom<String> for AddressRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.0.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contains(range: &str, address: &str) -> bool {
        range.parse::<AddressRange>().unwrap().contains(address.parse().unwrap())
    }

    #[test]
    fn range_is_a_network_or_one_address() {
        assert!(contains("10.0.0.0/24", "10.0.0.255"));
        assert!(contains("::ffff:10.0.0.0/120", "10.0.0.255"));
        assert!(contains("10.0.0.1", "::ffff:10.0.0.1"));
        assert!(contains("fd00::/8", "fd12::1"));

        assert!(!contains("10.0.0.0/24", "10.0.1.0"));
        assert!(!contains("10.0.0.1", "10.0.0.2"));
        assert!("proxy.internal".parse::<AddressRange>().is_err());
    }
}
