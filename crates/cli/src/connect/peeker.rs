//! Iterates over the unsettled messages or dead letters of a queue without leasing them, so that consumers are
//! not affected.

use crate::output::failure::Failure;
use quorate_client::{Client, PeekOptions, PeekedMessage};

/// Maximum number of messages per peek request: the most that nodes allow.
const PAGE_MESSAGES_MAX: u32 = 1_000;

/// Peeks at a queue, one page at a time.
pub(crate) struct Peeker<'a> {
    client: Client,
    queue: &'a str,
    /// The request for the next page.
    options: PeekOptions,
    page: std::vec::IntoIter<PeekedMessage>,
    is_last_page: bool,
}

impl<'a> Peeker<'a> {
    /// Creates a peeker that requests pages of `page_size` messages, but at most [`PAGE_MESSAGES_MAX`]. It ignores
    /// `options.limit`, and does not limit the total number of messages.
    pub(crate) fn new(client: Client, queue: &'a str, mut options: PeekOptions, page_size: u64) -> Self {
        options.limit = u32::try_from(page_size).unwrap_or(u32::MAX).min(PAGE_MESSAGES_MAX);
        Self { client, queue, options, page: Vec::new().into_iter(), is_last_page: false }
    }

    /// Returns the next message, or `None` at the end. A call after the end looks for newer messages.
    pub(crate) async fn next(&mut self) -> Result<Option<PeekedMessage>, Failure> {
        while self.page.as_slice().is_empty() && !std::mem::take(&mut self.is_last_page) {
            let page = self.client.peek(self.queue, self.options.clone()).await?;
            let after_page = page.messages.last().map(|last| last.position.saturating_add(1));
            self.options.position = page.next_position.or(after_page).unwrap_or(self.options.position);
            self.is_last_page = page.next_position.is_none();
            self.page = page.messages.into_iter();
        }
        Ok(self.page.next())
    }
}
