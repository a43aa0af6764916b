//! The settings in the descriptions of topics and queues.

use crate::v1;
use quorate_topology::{Declaration, Family, QueueConfig, Settings, TopicConfig};

impl From<&Declaration> for v1::Declaration {
    fn from(declaration: &Declaration) -> Self {
        Self {
            settings: declaration.current.to_texts(),
            policy_settings: declaration.policies.definition.to_texts(),
        }
    }
}

impl v1::Topic {
    /// The current settings, and those from policies.
    pub fn settings(&self) -> Declaration {
        parse(self.declaration.as_ref(), Family::of_topic(&self.name))
    }

    /// The behaviour that follows from the settings.
    pub fn config(&self) -> TopicConfig {
        self.settings().topic_config()
    }

    /// The type, such as `fanout` or `stream`.
    pub fn type_name(&self) -> String {
        self.settings().type_name(Family::Topic).to_owned()
    }
}

impl v1::Queue {
    /// The current settings, and those from policies.
    pub fn settings(&self) -> Declaration {
        parse(self.declaration.as_ref(), Family::Queue)
    }

    /// The behaviour that follows from the settings.
    pub fn config(&self) -> QueueConfig {
        self.settings().queue_config()
    }

    /// The type, such as `standard`, or the use of a queue that the broker has created.
    pub fn type_name(&self) -> String {
        self.settings().type_name(Family::Queue).to_owned()
    }
}

fn parse(proto: Option<&v1::Declaration>, family: Family) -> Declaration {
    let mut declaration = Declaration::NONE;
    if let Some(proto) = proto {
        declaration.current = Settings::from_texts(family, &proto.settings, &[]);
        declaration.policies.definition = Settings::from_texts(family, &proto.policy_settings, &[]);
    }
    declaration
}
