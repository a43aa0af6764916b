//! Divides the room of a virtual host among the users of its MQTT devices.
//!
//! The rule is that of the [shares](super::shares), with a factor: a user may take [`ROOM_FACTOR`] times as much of a resource as it
//! leaves free. So a fleet with one user can fill three quarters of a virtual host, and is stopped long before any smaller user.

use quorate_machine::DeviceUsage;
use quorate_types::{Reason, Refusal};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

const ROOM_FACTOR: u64 = 3;

/// Backlogs can grow beyond the budget. At this factor, the user's devices must wait with their publishes.
const OVERDRAFT_FACTOR: u64 = 5;

/// The same as the smallest share of a virtual host.
const OVERDRAFT_BYTES_MIN: u64 = 4 << 20;

/// A user with so little is not the cause of a shortage.
const SMALL_USAGE: DeviceUsage =
    DeviceUsage { memory_bytes: 1 << 20, disk_bytes: 1 << 20, queues: 1, retained: 1, complex_words: 0 };

/// Keeps room in a budget until the operation that needs it is answered.
#[derive(Default)]
pub(crate) struct BudgetReservation {
    _alive: Option<Arc<()>>,
}

/// The budgets of all users of one virtual host.
#[derive(Default)]
pub(super) struct Budgets {
    /// The last measurement, plus the demands that were admitted since.
    used: BTreeMap<String, DeviceUsage>,
    /// The room at the last measurement. `None` before the first.
    pub(super) room: Option<DeviceUsage>,
    /// The sum of `demands`.
    admitted: DeviceUsage,
    /// The demands that the last measurement may have missed.
    demands: Vec<(String, DeviceUsage, Weak<()>)>,
}

impl Budgets {
    pub(super) fn record_measurement(&mut self, used: BTreeMap<String, DeviceUsage>, room: DeviceUsage) {
        let earlier = std::mem::replace(self, Self { used, room: Some(room), ..Self::default() });

        for (user, demand, alive) in
            earlier.demands.into_iter().filter(|(.., alive)| alive.strong_count() > 0)
        {
            self.count(user, demand, alive);
        }
    }

    /// Counts a demand if it fits into the budget of the user.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub(super) fn admit(
        &mut self,
        user: &str,
        demand: DeviceUsage,
        room: DeviceUsage,
    ) -> Result<BudgetReservation, Refusal> {
        let used = self.used.get(user).copied().unwrap_or_default();

        for (index, (resource, wanted)) in demand.parts().into_iter().enumerate() {
            let of = |usage: DeviceUsage| usage.parts()[index].1;
            let left = of(room).saturating_sub(of(self.admitted) + wanted);

            if wanted > 0 && of(used) + wanted > left.saturating_mul(ROOM_FACTOR).max(of(SMALL_USAGE)) {
                return Err(used_up(resource));
            }
        }

        let alive = Arc::new(());
        self.count(user.to_owned(), demand, Arc::downgrade(&alive));
        Ok(BudgetReservation { _alive: Some(alive) })
    }

    /// # Errors
    /// `LIMIT_REACHED` if the user takes much more memory or disk space than its budget.
    pub(super) fn check_overdraft(&self, user: &str, room: DeviceUsage) -> Result<(), Refusal> {
        let Some(used) = self.used.get(user) else { return Ok(()) };

        for (resource, used, left) in [
            ("memory", used.memory_bytes, room.memory_bytes),
            ("disk space", used.disk_bytes, room.disk_bytes),
        ] {
            if used > left.saturating_mul(OVERDRAFT_FACTOR).max(OVERDRAFT_BYTES_MIN) {
                return Err(used_up(resource));
            }
        }
        Ok(())
    }

    /// Whether any user fails [`Self::check_overdraft`].
    pub(super) fn has_overdraft(&self, room: DeviceUsage) -> bool {
        self.used.keys().any(|user| self.check_overdraft(user, room).is_err())
    }

    fn count(&mut self, user: String, demand: DeviceUsage, alive: Weak<()>) {
        *self.used.entry(user.clone()).or_default() += demand;
        self.admitted += demand;
        self.demands.push((user, demand, alive));
    }
}

fn used_up(resource: &str) -> Refusal {
    let text = format!(
        "the MQTT clients of this user have used up their budget of {resource}: delete unused sessions or retained messages"
    );
    Refusal::new(Reason::LimitReached, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions(queues: u64) -> DeviceUsage {
        DeviceUsage { queues, ..DeviceUsage::default() }
    }

    fn fill(budgets: &mut Budgets, user: &str) -> Vec<BudgetReservation> {
        std::iter::from_fn(|| budgets.admit(user, sessions(1), sessions(160)).ok()).collect()
    }

    #[test]
    fn each_user_can_take_three_quarters_of_the_room_that_others_leave() {
        let mut budgets = Budgets::default();

        assert_eq!(["ann", "bob", "ann"].map(|user| fill(&mut budgets, user).len()), [120, 30, 0]);
    }

    #[test]
    fn only_a_user_far_beyond_its_budget_must_stop_publishing() {
        let disk = |megabytes: u64| DeviceUsage { disk_bytes: megabytes << 20, ..DeviceUsage::default() };
        let mut budgets = Budgets::default();
        budgets.record_measurement([("ann".into(), disk(60)), ("bob".into(), disk(40))].into(), disk(0));

        assert_eq!(
            ["ann", "bob", "cy"].map(|user| budgets.check_overdraft(user, disk(10)).is_ok()),
            [false, true, true]
        );
        assert_eq!([10, 20].map(|free| budgets.has_overdraft(disk(free))), [true, false]);
    }

    #[test]
    fn measurement_keeps_the_room_of_unanswered_operations() {
        let mut budgets = Budgets::default();
        let mut unanswered = fill(&mut budgets, "ann");
        unanswered.truncate(100);

        budgets.record_measurement(BTreeMap::new(), sessions(160));
        assert_eq!(fill(&mut budgets, "ann").len(), 20);
    }
}
