//! [`Pause`]: the record that an operator has stopped the deliveries of a subscription.

use quorate_types::{Millis, UserName};
use serde::{Deserialize, Serialize};

/// Records who paused a subscription, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The user who paused the subscription; `None` if authentication is disabled.
    pub user: Option<UserName>,
    /// The log time at which the subscription was paused.
    pub at: Millis,
}
