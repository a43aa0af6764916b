//! Sends a client's credentials with each call, and moves its open streams to each new token.

use crate::channel::Channel;
use crate::credentials::Credentials;
use crate::options::ClientOptions;
use quorate_types::Backoff;
use quorate_wire::{RENEWAL_ID_KEY, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderMap, HeaderValue};

/// The first pause between two renewals with the same token. It is longer than opening a stream normally takes.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause doubles up to this, because a node that misses the renewal may be down for days.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The credentials of one client. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Login {
    credentials: Credentials,
    /// Marks the streams of this client for `Access.RenewToken`.
    renewal_id: Arc<str>,
    attempt_timeout: Duration,
}

impl Login {
    /// `None` if the options have no credentials.
    pub(crate) fn new(options: &ClientOptions) -> Option<Self> {
        let credentials = options.credentials.clone()?;
        let renewal_id = format!("{:016x}{:016x}", options.entropy.next_u64(), options.entropy.next_u64());

        Some(Self { credentials, renewal_id: renewal_id.into(), attempt_timeout: options.attempt_timeout })
    }

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert(AUTHORIZATION, self.credentials.header());

        if self.credentials.is_token()
            && let Ok(id) = HeaderValue::from_str(&self.renewal_id)
        {
            headers.insert(RENEWAL_ID_KEY, id);
        }
    }

    /// Returns a task that renews the client's streams after each replacement of its token. The task does not end by itself.
    pub(crate) fn keep_streams_renewed(self, channels: Vec<Channel>) -> impl Future<Output = ()> {
        let mut changes = self.credentials.changes();

        async move {
            while changes.changed().await.is_ok() {
                tokio::select! {
                    biased;
                    _ = changes.changed() => changes.mark_changed(),
                    () = self.renew(&channels), if self.credentials.is_token() => {}
                }
            }
        }
    }

    /// Repeats the renewal until it has reached all nodes twice. The first can overtake a stream that opens with the previous token.
    async fn renew(&self, channels: &[Channel]) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut successes = 0;

        while successes < 2 {
            successes += u32::from(self.renew_once(channels).await);
            sleep(backoff.next_delay()).await;
        }
    }

    /// Tries one node after another. Returns whether one of them has passed the token on to all nodes.
    async fn renew_once(&self, channels: &[Channel]) -> bool {
        for channel in channels {
            let request =
                v1::RenewTokenRequest { renewal_id: self.renewal_id.to_string(), this_node_only: false };

            match timeout(self.attempt_timeout, channel.clone().access().renew_token(request)).await {
                Ok(Ok(response)) if response.get_ref().missed_nodes.is_empty() => return true,
                outcome => tracing::debug!(?outcome, "the new token has not reached all nodes"),
            }
        }
        false
    }
}
