//! Deletes a topic and its bindings.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::shard::{Context, Shard};
use quorate_types::TopicName;

impl Shard {
    /// Refused while the topic is a dead-letter topic or an alternate topic. Otherwise its name is freed immediately,
    /// none of its messages is delivered any more, and settlements of them are stale. Its unsettled messages are
    /// counted as purged.
    pub(crate) fn delete_topic(&mut self, name: &TopicName, ctx: &mut Context<'_>) -> Reply {
        let id = self.topic_id(name.as_str())?;
        self.check_unused(name)?;
        self.topic_names.remove(name);
        self.unbind_topics(id, ctx);
        self.start_topic_deletion(id, ctx);
        Ok(Answer::Done)
    }

    /// Checks that the topic is neither the dead-letter topic of a subscription nor the alternate topic of another
    /// topic.
    ///
    /// # Errors
    /// `TOPIC_IN_USE`, naming the subscription or topic that uses it.
    pub fn check_unused(&self, name: &TopicName) -> Result<(), OpError> {
        let mut subscriptions = self.subscriptions.values().filter(|s| !s.deleting);
        if let Some(user) = subscriptions.find(|s| s.config.dead_letter_topic.as_ref() == Some(name)) {
            return Err(OpError::UsedAsDeadLetterTopic {
                topic: name.clone(),
                subscription: user.name.clone(),
            });
        }
        if let Some(user) = self.topic_using_alternate(name) {
            return Err(OpError::UsedAsAlternateTopic { topic: name.clone(), of: user.clone() });
        }
        Ok(())
    }
}
