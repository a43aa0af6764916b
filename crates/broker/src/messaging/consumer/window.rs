//! The part of its requested credit that a consumer gets.
//!
//! It is smaller than the request if the leases would need too much memory, or if the client has set no limit. It then grows while
//! the connection keeps up. The state machine separately bounds the messages that are leased but not yet sent.

/// The least credit beyond the held messages that a consumer asks for when its credit grows.
const HEADROOM_MIN: u64 = 16;

/// The credit that a consumer gets even if no memory is left, so that it can drain its queue.
const FREE_CREDIT: u64 = 100;

/// The methods that can raise the credit take a function `reserve`. It receives an increase, and returns the part for which there
/// is memory.
pub(super) struct Window {
    requested: u64,
    credit: u64,
    /// The most credit beyond the messages that the client already holds.
    headroom_max: u64,
    sent_since_change: u64,
    lacks_memory: bool,
}

impl Window {
    pub(super) fn new(headroom_max: u32) -> Self {
        Self {
            requested: 0,
            credit: 0,
            headroom_max: headroom_max.into(),
            sent_since_change: 0,
            lacks_memory: false,
        }
    }

    pub(super) fn credit(&self) -> u32 {
        u32::try_from(self.credit).unwrap_or(u32::MAX)
    }

    pub(super) fn is_fully_open(&self) -> bool {
        self.credit == self.requested
    }

    /// Whether the last attempt to raise the credit was cut short.
    pub(super) fn lacks_memory(&self) -> bool {
        self.lacks_memory
    }

    pub(super) fn request(&mut self, credit: u32, reserve: impl FnOnce(u64) -> u64) {
        let increase = u64::from(credit).saturating_sub(self.requested).min(self.headroom_max);

        self.requested = credit.into();
        self.set(self.credit + increase, reserve);
    }

    pub(super) fn record_sent(&mut self, count: u64) {
        self.sent_since_change += count;
    }

    /// Adapts the credit after the connection has taken all leased messages. The client has not settled `held` of them. Each
    /// change costs an operation, so small ones are left out.
    pub(super) fn record_caught_up(&mut self, held: u64, reserve: impl FnOnce(u64) -> u64) {
        let headroom = self.credit.saturating_sub(held);
        self.lacks_memory = false;

        if headroom > 2 * self.headroom_max {
            self.set(held + self.headroom_max, reserve);
        } else if headroom <= self.sent_since_change.min(self.headroom_max / 2) {
            self.set(held + (2 * self.sent_since_change).max(HEADROOM_MIN).min(self.headroom_max), reserve);
        }
    }

    fn set(&mut self, credit: u64, reserve: impl FnOnce(u64) -> u64) {
        let wanted = credit.min(self.requested);
        let free = self.credit.max(FREE_CREDIT);

        self.credit = if wanted > free { free + reserve(wanted - free) } else { wanted };
        self.lacks_memory = self.credit < wanted;
        self.sent_since_change = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::identity;

    /// The window of a client without a limit, which has attached while no memory was free.
    fn without_memory(headroom_max: u32) -> Window {
        let mut window = Window::new(headroom_max);
        window.request(u32::MAX, |_| 0);
        window
    }

    #[test]
    fn client_that_never_settles_always_has_credit() {
        let mut window = without_memory(1_000);

        for held in 1..10_000 {
            window.record_sent(1);
            window.record_caught_up(held, identity);
            assert!((held + 1..=held + 1_000).contains(&window.credit().into()), "{held}");
        }

        window.record_caught_up(0, identity);
        assert_eq!(window.credit(), 1_000);
    }

    #[test]
    fn credit_doubles_while_the_connection_keeps_up() {
        let mut window = without_memory(700);

        for expected in [200, 400, 400] {
            window.record_sent(window.credit().into());
            window.record_caught_up(0, identity);
            assert_eq!(window.credit(), expected);
        }
    }

    #[test]
    fn credit_is_small_without_memory_and_grows_to_the_request_afterwards() {
        let mut window = Window::new(1_000);
        window.request(110, |_| 0);
        window.record_sent(100);
        window.record_caught_up(100, |_| 0);
        assert_eq!((window.credit(), window.lacks_memory()), (100, true));

        window.record_caught_up(100, identity);
        assert_eq!((window.credit(), window.lacks_memory()), (110, false));
    }
}
