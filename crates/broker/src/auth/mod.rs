//! Authentication and authorization.
//!
//! [`AuthLayer`] identifies the caller before any service sees a call. A guard around each service
//! (`crate::grpc::guards`) then checks the permissions that the method needs; a method without a guard does not compile.
//! Users and roles are stored in the system group (group 0), and each node keeps a copy in memory ([`AccessView`]).

mod access;
#[cfg(test)]
mod access_tests;
mod caller;
mod credential_cache;
mod credentials;
mod forwarded_identity;
#[cfg(test)]
mod fuzz;
mod layer;
mod name_matcher;
mod password;
mod queues;
mod rabbitmq_hash;
mod renewal;
#[cfg(test)]
mod renewal_tests;
pub(crate) mod tags;
mod token;
mod view;
mod watched_caller;
mod web_login;

pub(crate) use access::AccessControl;
pub(crate) use caller::{CachedCaller, Caller, Requirement};
pub(crate) use credential_cache::LastLogin;
pub(crate) use forwarded_identity::{AsNode, CALLER_HEADER};
pub(crate) use layer::{AuthLayer, Authenticated, is_health_check};
pub use name_matcher::NameMatcher;
pub(crate) use password::Passwords;
pub(crate) use rabbitmq_hash::{Digest, RabbitMqHash};
pub use token::{TokenKeys, TokenKeysError};
pub(crate) use view::{AccessView, VisibleNames, namespace_or_default};
pub(crate) use watched_caller::WatchedCaller;
pub use web_login::{Login, WebCredentials};
