//! Authentication and authorization.
//!
//! [`AuthLayer`] identifies the caller before any service sees a call. A guard around each service (`crate::rpc::guards`) then checks
//! the permissions that the method needs; a method without a guard does not compile. Users and roles are stored in group 0, and each
//! node keeps a copy in memory ([`Access`]).

mod access;
#[cfg(test)]
mod access_tests;
mod caller;
mod credentials;
#[cfg(test)]
mod fuzz;
mod layer;
mod log_limit;
mod passed;
mod password;
mod queues;
mod token;
mod verified;
mod view;

pub(crate) use access::Access;
pub(crate) use caller::{Caller, Checked, Need};
pub(crate) use layer::{AuthLayer, Authenticated, is_health_check};
pub(crate) use log_limit::LogLimit;
pub(crate) use passed::{AsNode, PASSED};
pub(crate) use password::Passwords;
pub use token::{TokenKeys, TokenKeysError};
pub(crate) use verified::LastLogin;
pub(crate) use view::{View, namespace_or_default};
