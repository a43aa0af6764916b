//! The keys with which a policy federates a queue or an exchange (<https://www.rabbitmq.com/docs/federation>).

use super::EffectivePolicy;
use super::argument_reader::ArgumentReader;
use super::policy::argument_of;
use super::policy_effect::POLICY_KEY;
use crate::exception::Exception;
use quorate_machine::Annotations;

pub(super) const UPSTREAM: &str = "federation-upstream";
pub(super) const UPSTREAM_SET: &str = "federation-upstream-set";

/// The brokers from which a federated queue or exchange receives messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstreams {
    /// The upstream with this name.
    One(String),
    /// The members of the upstream set with this name.
    Set(String),
    /// Every upstream of the virtual host, which is the set `all`.
    All,
}

impl Upstreams {
    /// The upstreams that a policy gives to the object with these annotations. `None` if it is not federated.
    pub fn of(annotations: &Annotations) -> Option<Self> {
        // Most objects are not federated, and parsing their policy takes much longer than this search.
        annotations.get(POLICY_KEY).filter(|policy| policy.contains(UPSTREAM))?;

        let definition = EffectivePolicy::stored(annotations)?.definition;
        let name = |key: &str| Some(definition.get(key)?.as_str()?.to_owned());

        match name(UPSTREAM_SET) {
            Some(set) if set == "all" => Some(Self::All),
            Some(set) => Some(Self::Set(set)),
            None => name(UPSTREAM).map(Self::One),
        }
    }
}

/// Checks that the keys of a policy are texts, and that it has at most one of them.
pub(super) fn check_arguments(arguments: ArgumentReader<'_>) -> Result<(), Exception> {
    let upstream = arguments.string(&argument_of(UPSTREAM))?;
    let set = arguments.string(&argument_of(UPSTREAM_SET))?;

    if upstream.and(set).is_some() {
        return Err(arguments.invalid(UPSTREAM, format_args!("cannot be used together with {UPSTREAM_SET}")));
    }
    Ok(())
}
