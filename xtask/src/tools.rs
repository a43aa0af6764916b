//! The programs that suites need in addition to Rust.

use crate::workspace::{command, execute};
use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    /// A shell command that succeeds if the tool is usable.
    probe: &'static str,
    /// Its Debian packages. Empty if it must be installed by hand, because Debian has none or an older version.
    packages: &'static [&'static str],
}

pub(crate) const PYTHON: Tool = Tool {
    name: "Python 3.14",
    probe: "python3 -c 'import ensurepip, sys; sys.exit(sys.version_info[:2] != (3, 14))'",
    packages: &[],
};
pub(crate) const OPENSSL: Tool =
    Tool { name: "openssl", probe: "command -v openssl", packages: &["openssl"] };
pub(crate) const NODE: Tool = Tool {
    name: "Node.js 26",
    probe: "command -v npm && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'",
    packages: &[],
};
pub(crate) const CHROMIUM: Tool = Tool {
    name: "Chromium",
    probe: r#"command -v "${CHROMIUM:-chromium-headless-shell}" || command -v chromium"#,
    packages: &["chromium-headless-shell", "fonts-dejavu-core"],
};
pub(crate) const GO: Tool = Tool {
    name: "Go 1.27",
    probe: "go list -f '{{context.ReleaseTags}}' runtime | grep -F go1.27",
    packages: &[],
};
pub(crate) const MAVEN: Tool =
    Tool { name: "JDK 25, Maven", probe: "javac --release 25 --version && command -v mvn", packages: &[] };
pub(crate) const MICROMAMBA: Tool =
    Tool { name: "micromamba (for ShellCheck)", probe: "command -v micromamba", packages: &[] };
pub(crate) const PROTON_BUILD: Tool = Tool {
    name: "a C compiler, OpenSSL's headers",
    probe: "command -v cc && pkg-config --exists openssl",
    packages: &["gcc", "pkg-config", "libssl-dev"],
};
pub(crate) const HAPROXY: Tool =
    Tool { name: "HAProxy", probe: "command -v haproxy", packages: &["haproxy"] };
pub(crate) const NGINX: Tool =
    Tool { name: "nginx", probe: "command -v nginx || test -x /usr/sbin/nginx", packages: &["nginx-light"] };
pub(crate) const MOSQUITTO_CLIENTS: Tool =
    Tool { name: "mosquitto_pub", probe: "command -v mosquitto_pub", packages: &["mosquitto-clients"] };
pub(crate) const PROMETHEUS: Tool =
    Tool { name: "Prometheus", probe: "command -v promtool", packages: &["prometheus"] };
pub(crate) const IPTABLES: Tool = Tool {
    name: "iptables",
    probe: "command -v ip && command -v iptables",
    packages: &["iproute2", "iptables"],
};
pub(crate) const LOOP_DEVICES: Tool = Tool {
    name: "root, with loop devices",
    probe: "command -v mkfs.ext4 && unshare --mount true && losetup --find",
    packages: &["e2fsprogs"],
};
pub(crate) const CURL: Tool =
    Tool { name: "curl, jq", probe: "command -v curl && command -v jq", packages: &["curl", "jq"] };
pub(crate) const MOSQUITTO: Tool =
    Tool { name: "Mosquitto", probe: "command -v mosquitto", packages: &["mosquitto"] };
pub(crate) const KUBECTL: Tool = Tool { name: "kubectl", probe: "command -v kubectl", packages: &[] };
pub(crate) const DOCKER: Tool = Tool { name: "Docker", probe: "command -v docker", packages: &["docker.io"] };
pub(crate) const RABBITMQ: Tool =
    Tool { name: "RabbitMQ 4.2", probe: "command -v rabbitmq-server", packages: &[] };
pub(crate) const CARGO_DENY: Tool =
    Tool { name: "cargo-deny", probe: "command -v cargo-deny", packages: &[] };
pub(crate) const ADVISORIES: Tool = Tool {
    name: "the database of `cargo deny fetch`",
    probe: r#"test -d "${CARGO_HOME:-$HOME/.cargo}/advisory-dbs""#,
    packages: &[],
};

impl Tool {
    pub(crate) fn is_installed(&self) -> bool {
        command("sh").args(["-c", self.probe]).output().is_ok_and(|output| output.status.success())
    }

    /// Fails unless the tool is usable.
    pub(crate) fn require(&self) -> io::Result<()> {
        if self.is_installed() {
            return Ok(());
        }
        Err(io::Error::other(format!("{} is missing: install it", self.name)))
    }
}

/// Installs the Debian packages of the missing tools.
pub(crate) fn install(tools: BTreeSet<&Tool>) -> io::Result<()> {
    let missing = tools.into_iter().filter(|tool| !tool.is_installed());
    let packages = Vec::from_iter(missing.flat_map(|tool| tool.packages));
    if packages.is_empty() {
        return Ok(());
    }

    execute(command("apt-get").args(["update", "-qq"]))?;

    let mut install = command("apt-get");
    install.args(["install", "-qq", "--no-install-recommends"]).args(packages);
    execute(install.env("DEBIAN_FRONTEND", "noninteractive").stdout(Stdio::null()))
}
