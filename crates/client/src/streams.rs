//! Finds AMQP streams. Applications know a stream as a queue, but it is stored as the topic `amq.stream.NAME`.

use crate::client::Client;
use crate::error::CallError;
use quorate_types::STREAM_PREFIX;
use quorate_wire::v1;

impl Client {
    /// The topic of the stream with this name. `None` if it does not exist or cannot be described. Call this after a queue
    /// was not found, and report that error for `None`.
    pub async fn find_stream(&self, name: &str) -> Option<v1::Topic> {
        self.find_topic(&format!("{STREAM_PREFIX}{name}")).await.ok().flatten()
    }

    /// The topics of all streams whose names contain `text`, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, or no answer.
    pub async fn streams(&self, text: &str) -> Result<Vec<v1::Topic>, CallError> {
        let mut topics = self.topics_containing(STREAM_PREFIX).await?;
        topics.retain(|topic| topic.name.strip_prefix(STREAM_PREFIX).is_some_and(|name| name.contains(text)));

        Ok(topics)
    }
}
