//! Keeps the protocols behind the broker's interface. A protocol that submitted operations or recorded metrics itself would have
//! its own copy of the broker's rules.

use crate::source::{Scope, Source, Violation};
use syn::visit::Visit;

/// The broker's internal handles, and the methods that would return one.
const INTERNALS: &[&str] = &[
    "Gateway",
    "LocalGroup",
    "Forwarder",
    "Batcher",
    "Pressure",
    "DataMetrics",
    "Traces",
    "gateway",
    "local_group",
    "forwarder",
    "quorate_consensus",
    "quorate_storage",
];

/// Reports each internal name in a protocol's crate, and among the broker's exports.
pub fn use_only_the_interface(source: &Source) -> Vec<Violation> {
    let is_interface = source.krate == "broker" && source.is_lib();
    if source.scope != Scope::Shipped || !(is_interface || crate::crates::is_protocol(&source.krate)) {
        return Vec::new();
    }

    let mut finder = InternalNames(Vec::new());
    source.shipped.iter().for_each(|item| finder.visit_item(item));

    let mut violations = Vec::new();
    for name in finder.0 {
        // The broker exports some plain types from its module `gateway`.
        if !(is_interface && name == "gateway") {
            let text =
                format!("{name} is internal to the broker: use or extend Broker, VhostClient or Admin");
            violations.push(source.violation(name.span().start().line, text));
        }
    }
    violations
}

struct InternalNames(Vec<syn::Ident>);

impl<'ast> Visit<'ast> for InternalNames {
    fn visit_ident(&mut self, name: &'ast syn::Ident) {
        if INTERNALS.iter().any(|internal| name == internal) {
            self.0.push(name.clone());
        }
    }
}

#[test]
fn protocol_that_reaches_past_the_interface_is_reported() {
    let count = |krate: &str, file: &str, text: &str| {
        use_only_the_interface(&Source::snippet(krate, &format!("crates/{krate}/src/{file}"), text)).len()
    };

    assert_eq!(count("amqp-server", "a.rs", "use quorate_broker::{Broker, VhostClient};"), 0);
    assert_eq!(count("amqp-server", "a.rs", "use quorate_broker::Gateway;"), 1);
    assert_eq!(count("grpc", "a.rs", "fn f() { vhost.local_group().forwarder.submit(op); }"), 2);
    assert_eq!(count("management", "a.rs", "use quorate_consensus::Group;"), 1);
    assert_eq!(count("broker", "lib.rs", "pub use data::gateway::Gateway;"), 1);
    assert_eq!(count("broker", "api/a.rs", "use crate::data::gateway::Gateway;"), 0);
}
