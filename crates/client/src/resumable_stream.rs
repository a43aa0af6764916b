//! A stream of responses that continues on another node after a failure.

use crate::client::Client;
use crate::error::CallError;
use crate::nodes::{Route, answer_within, is_final};
use quorate_types::Refusal;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Response, Status, Streaming};

/// The caller keeps the request that resumes the stream.
pub(crate) struct ResumableStream<T> {
    route: Route,
    stream: Option<Streaming<T>>,
    /// A node has failed if it sends nothing for this long.
    silence_max: Duration,
    call_timeout: Duration,
    /// Time of the first failure since the last response.
    failing_since: Option<Instant>,
}

impl<T> ResumableStream<T> {
    pub(crate) fn new(client: &Client, silence_max: Duration) -> Self {
        Self {
            route: client.nodes.route(),
            stream: None,
            silence_max,
            call_timeout: client.options.call_timeout,
            failing_since: None,
        }
    }

    /// Receives the next response, or `None` at the end. Calls `open` first if no stream is open.
    pub(crate) async fn receive<F>(
        &mut self,
        open: impl FnOnce(&mut Route) -> F,
    ) -> Result<Option<T>, Refusal>
    where
        F: Future<Output = Result<Response<Streaming<T>>, Status>>,
    {
        const TIMED_OUT: &str = "the node did not answer in time";

        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let opened = answer_within(self.silence_max, open(&mut self.route), TIMED_OUT).await?;
                none.insert(opened.into_inner())
            }
        };

        let response = answer_within(self.silence_max, stream.message(), TIMED_OUT).await?;
        if response.is_some() {
            self.failing_since = None;
            self.route.backoff.reset();
        }
        Ok(response)
    }

    /// Closes the stream and waits for the next attempt. Fails if the failure is final, or if no node has answered in time.
    pub(crate) async fn recover(&mut self, failure: Refusal) -> Result<(), CallError> {
        self.stream = None;
        if is_final(&failure) {
            return Err(failure.into());
        }

        let since = *self.failing_since.get_or_insert_with(Instant::now);
        self.route.retry(failure, since, self.call_timeout).await
    }
}
