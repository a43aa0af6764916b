//! Records the outcomes of a flow's publishes, and compares them with the stored messages.

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The outcomes of a flow's publishes.
///
/// Each publish has the next number, also if it repeats a message whose outcome is unknown. So a number that is stored twice is always a
/// fault of the cluster, and never a resend of the client.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    sent: u64,
    /// The numbers without a confirm.
    unknown: BTreeSet<u64>,
}

impl Ledger {
    pub fn next_number(&self) -> u64 {
        self.sent
    }

    pub fn record(&mut self, is_confirmed: bool) {
        if !is_confirmed {
            self.unknown.insert(self.sent);
        }
        self.sent += 1;
    }

    pub fn confirmed(&self) -> u64 {
        self.sent - self.unknown()
    }

    pub fn unknown(&self) -> u64 {
        self.unknown.len() as u64
    }

    /// Checks that `stored` has all confirmed numbers in order, no number twice, and none that was not sent.
    pub fn check(&self, stored: &[u64]) -> Result<()> {
        let mut seen = BTreeSet::new();
        for number in stored {
            ensure!(*number < self.sent, "message {number} was never sent");
            ensure!(seen.insert(number), "message {number} is STORED TWICE");
        }

        let is_confirmed = |number: &u64| !self.unknown.contains(number);
        if let Some(number) = (0..self.sent).filter(is_confirmed).find(|number| !seen.contains(number)) {
            bail!("the confirmed message {number} is LOST");
        }

        ensure!(stored.iter().copied().filter(is_confirmed).is_sorted(), "the order has changed: {stored:?}");
        Ok(())
    }
}

#[test]
fn only_a_message_without_a_confirm_may_be_missing_or_late() {
    let ledger = Ledger { sent: 3, unknown: BTreeSet::from([1]) };
    let accepted: [&[u64]; 3] = [&[0, 1, 2], &[0, 2], &[0, 2, 1]];
    let refused: [&[u64]; 5] = [&[0, 1], &[0, 1, 1, 2], &[0, 2, 2], &[2, 0], &[0, 2, 3]];

    assert!(accepted.iter().all(|stored| ledger.check(stored).is_ok()));
    assert!(refused.iter().all(|stored| ledger.check(stored).is_err()));
}
