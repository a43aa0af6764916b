//! Authentication and authorization.
//!
//! [`AuthLayer`] identifies the caller before any service sees a call. [`Rules`] says what each operation of a
//! virtual host requires, and the broker's `api::calls` does so for queries and for the administration of the cluster.
//! Users and roles are stored in the system group (group 0), and each node keeps a copy in memory (`view`).

mod access;
#[cfg(test)]
mod access_tests;
mod account;
#[cfg(test)]
mod account_tests;
mod caller;
mod credential_cache;
mod credentials;
mod exclusions;
mod expressions;
mod forwarded_identity;
#[cfg(test)]
mod fuzz;
mod hidden_refusals;
mod layer;
mod link_queues;
mod name_matcher;
mod operations;
mod password;
mod password_logins;
mod queues;
mod rabbitmq_hash;
mod regex_cost;
mod renewal;
#[cfg(test)]
mod renewal_tests;
mod simple_regex;
pub mod tags;
mod token;
mod variables;
mod view;

mod login;

pub use access::AccessControl;
pub use account::{VisibleNames, vhost_or_default};
pub use caller::{CachedCaller, Caller, Requirement};
pub use credential_cache::LastLogin;
pub use forwarded_identity::{AsNode, CALLER_HEADER};
pub use hidden_refusals::hide_in_refusal;
pub use layer::{AuthLayer, Authenticated, is_health_check};
pub use login::{Login, LoginCredentials};
pub use name_matcher::NameMatcher;
pub use operations::{Dialect, Rules};
pub use password::Passwords;
pub use rabbitmq_hash::{Digest, RabbitMqHash};
pub use regex_cost::RegexCost;
pub use token::{TokenKeys, TokenKeysError};
pub use view::ViewChanges;
