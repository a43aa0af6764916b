//! Enforces the dependency order of the crates. Readers rely on this order, and it erodes easily: one wrong dependency
//! would give the pure state machine access to sockets.

use crate::source::Violation;
use crate::workspace::{Dependency, short_name};

/// Every member of the workspace, lowest first.
pub const ALL: &[&str] = &[
    "types",
    "topology",
    "machine",
    "storage",
    "journal",
    "wire",
    "amqp",
    "amqp10",
    "mqtt",
    "consensus",
    "auth",
    "broker",
    "grpc",
    "amqp-server",
    "http-api",
    "links",
    "mqtt-server",
    "management",
    "node",
    "client",
    "dashboard",
    "processes",
    "bench",
    "prove",
    "cli",
    "fuzz",
    "tests",
    "compare",
    "xtask",
];

/// Each crate with the workspace members that it may depend on. Test and build dependencies are not restricted.
const ALLOWED: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("topology", &["types"]),
    ("machine", &["types", "topology"]),
    // Only for `GroupId` and `LogId`: storage does not interpret the bytes that it stores.
    ("storage", &["types"]),
    ("journal", &["types", "machine", "storage"]),
    ("wire", &["types", "topology"]),
    ("amqp", &["types", "topology", "machine", "wire"]),
    ("amqp10", &["types", "topology", "machine", "wire", "amqp"]),
    ("mqtt", &["types", "wire"]),
    ("consensus", &["types", "machine", "storage", "wire"]),
    ("auth", &["types", "topology", "machine", "wire", "consensus"]),
    ("broker", &["types", "topology", "machine", "storage", "journal", "wire", "consensus", "auth"]),
    ("grpc", &["types", "machine", "wire", "broker"]),
    ("amqp-server", &["types", "topology", "machine", "wire", "amqp", "amqp10", "broker"]),
    ("http-api", &["types", "topology", "machine", "wire", "amqp", "broker"]),
    ("links", &["types", "topology", "machine", "wire", "amqp", "broker", "amqp-server", "http-api"]),
    ("mqtt-server", &["types", "wire", "mqtt", "broker"]),
    ("management", &["types", "topology", "machine", "wire", "amqp", "broker", "amqp-server"]),
    (
        "node",
        &[
            "storage",
            "wire",
            "consensus",
            "broker",
            "grpc",
            "amqp-server",
            "http-api",
            "links",
            "mqtt-server",
            "management",
        ],
    ),
    ("client", &["types", "topology", "wire"]),
    // Uses the broker only for its port, logins and grants. It gets all data through the client, as the command line does.
    ("dashboard", &["types", "topology", "broker", "client"]),
    // Manages arbitrary processes from outside. It only knows the command line that starts a node.
    ("processes", &[]),
    ("bench", &["client"]),
    ("prove", &["types", "topology", "amqp", "mqtt", "client", "processes"]),
    ("cli", &["types", "topology", "node", "client", "dashboard", "processes", "bench", "prove"]),
    // Helpers shared by fuzz targets, independent of the formats under test.
    ("fuzz", &[]),
    ("tests", ALL),
    ("compare", &["amqp", "amqp10", "mqtt", "client", "processes", "bench"]),
    ("xtask", &[]),
];

/// Reports dependencies between workspace members that [`ALLOWED`] does not permit.
pub fn check_order(dependencies: &[Dependency]) -> Vec<Violation> {
    let internal = dependencies
        .iter()
        .filter(|d| d.shipped && ALL.contains(&short_name(&d.on)) && d.on.starts_with("quorate-"));
    internal
        .filter(|d| !allowed(&d.from).contains(&short_name(&d.on)))
        .map(|d| Violation {
            path: format!("crates/{}/Cargo.toml", d.from).into(),
            line: 1,
            message: format!(
                "{} must not depend on {}; allowed dependencies: {:?}",
                d.from,
                short_name(&d.on),
                allowed(&d.from)
            ),
        })
        .collect()
}

/// Whether a crate is directly above the broker. `node` only starts and stops it.
pub fn is_protocol(krate: &str) -> bool {
    krate != "node" && krate != "tests" && allowed(krate).contains(&"broker")
}

fn allowed(krate: &str) -> &'static [&'static str] {
    ALLOWED.iter().find(|(name, _)| *name == krate).map_or(&[], |(_, may)| may)
}

#[test]
fn dependency_on_a_higher_crate_is_reported() {
    let depends =
        |from: &str, on: &str, shipped| Dependency { from: from.to_owned(), on: on.to_owned(), shipped };
    assert!(check_order(&[depends("broker", "quorate-consensus", true)]).is_empty());
    assert!(
        check_order(&[depends("machine", "quorate-storage", false)]).is_empty(),
        "test dependencies are not restricted"
    );
    assert_eq!(check_order(&[depends("machine", "quorate-storage", true)]).len(), 1);
    assert_eq!(check_order(&[depends("client", "quorate-node", true)]).len(), 1);
    assert_eq!(
        check_order(&[depends("newcomer", "quorate-types", true)]).len(),
        1,
        "a new crate must be added to the table"
    );
}
