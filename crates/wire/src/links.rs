//! Constructors and names for the messages of `quorate.v1.Links`.

use crate::v1;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// The URI with which a link reaches a virtual host of its own cluster.
pub fn local_uri(virtual_host: &str) -> String {
    format!("amqp:///{}", utf8_percent_encode(virtual_host, NON_ALPHANUMERIC))
}

impl v1::LinkKey {
    /// The component of shovels and webhooks.
    pub const SHOVEL: &str = "shovel";

    /// The component of the links that `StartMove` creates.
    pub const MOVE: &str = "move";

    /// The key of a link of any component.
    pub fn new(component: &str, name: &str) -> Self {
        Self { component: component.to_owned(), name: name.to_owned() }
    }

    /// The key of a shovel or a webhook.
    pub fn shovel(name: &str) -> Self {
        Self::new(Self::SHOVEL, name)
    }
}

impl v1::Link {
    /// The name of the link, which is unique within its component.
    pub fn name(&self) -> &str {
        self.key.as_ref().map_or("", |key| &key.name)
    }

    /// The component of the link, such as "shovel".
    pub fn component(&self) -> &str {
        self.key.as_ref().map_or("", |key| &key.component)
    }
}

impl v1::LinkState {
    /// The state as one word in lower case.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Paused => "paused",
            Self::Finished => "finished",
        }
    }
}
