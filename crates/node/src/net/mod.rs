//! Accepts connections and limits what they cost, whatever protocol they speak.
//!
//! A connection is *anonymous* until its protocol has identified the client. Then it is *established*. Anonymous connections have
//! small limits of their own, so they cannot use up the memory or the connection limit of established ones.

mod admission;
#[cfg(test)]
mod admission_tests;
mod metered;
mod port;
#[cfg(test)]
mod port_tests;

pub(crate) use admission::{Admission, Admissions, Charge, PortLimits};
pub(crate) use port::Port;
