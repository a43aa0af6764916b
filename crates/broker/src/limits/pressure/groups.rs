//! Measures the state of each group, and decides what fits into its [share](super::shares).

use super::devices::Budgets;
use super::shares::{CONSUMER_RESERVE_BYTES, RESERVE_BYTES, Reservation, Share};
use super::{BudgetReservation, MEASURE_INTERVAL, Pressure, State, insert_or_clear};

use quorate_consensus::Group;
use quorate_machine::{DeviceUsage, Footprint, Growth, Op};
use quorate_types::{GroupId, Limits, NodeId, Reason, Refusal};

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use std::sync::Arc;
use std::time::Duration;

/// How often a group whose state changes is measured. A state can grow by some megabytes in this time.
const FOOTPRINT_INTERVAL: Duration = Duration::from_millis(100);

/// A group with many objects is measured less often: the pause is this many times as long as the measurement.
const FOOTPRINT_PAUSE_FACTOR: u32 = 100;

/// The pause is never shorter than this many measurements, because no entry is applied during one. With 250,000 queues, a
/// measurement every second would take a large part of the group's time.
const FOOTPRINT_PAUSE_FACTOR_MIN: u32 = 20;

/// No state grows by this much between two regular measurements.
const PLENTY_BYTES: u64 = 2 << 30;

impl Pressure {
    /// The last measurement of a group's state.
    pub(crate) fn footprint_of(&self, group: GroupId) -> Footprint {
        self.state.lock().shares.get(&group).map(|share| share.footprint).unwrap_or_default()
    }

    /// How many messages one operation can route with the current bindings of a group. At least 1.
    pub(crate) fn batch_messages_max(&self, group: GroupId) -> u32 {
        let limits = Limits::default();
        let steps = u32::try_from(self.footprint_of(group).routing_steps).unwrap_or(u32::MAX).max(1);

        (limits.steps_max / steps).clamp(1, limits.publish_messages_max)
    }

    /// The groups whose virtual host has used up its share.
    pub(crate) fn groups_over_share(&self) -> Vec<GroupId> {
        self.state.lock().over_share.keys().copied().collect()
    }

    /// Measures the state of a group whenever it has changed, until `stop` is cancelled.
    pub(crate) async fn follow_group(self: Arc<Self>, me: NodeId, group: Group, stop: CancellationToken) {
        let mut applied = group.applied();
        applied.mark_changed();

        let measuring = async {
            while applied.changed().await.is_ok() {
                let duration = self.measure_group(me, &group);
                let has_plenty = self.state.lock().free_memory_for(group.id()) > PLENTY_BYTES;
                let pause = if has_plenty { MEASURE_INTERVAL } else { duration * FOOTPRINT_PAUSE_FACTOR };
                let pause = pause.clamp(FOOTPRINT_INTERVAL, MEASURE_INTERVAL);

                sleep(pause.max(duration * FOOTPRINT_PAUSE_FACTOR_MIN)).await;
            }
        };
        stop.run_until_cancelled(measuring).await;

        self.update_state(|state| {
            state.shares.remove(&group.id());
            state.over_share.remove(&group.id());
        });
    }

    /// Measures the state of a group now. Returns for how long that has locked the state.
    pub(crate) fn measure_group(&self, me: NodeId, group: &Group) -> Duration {
        let (footprint, devices, duration) = group.read(|machine| {
            let started_at = Instant::now();
            let devices = machine.vhost().map(|vhost| (vhost.device_usage(), vhost.device_room()));
            (machine.footprint(), devices, started_at.elapsed())
        });

        if self.state.lock().memory_read_at.is_none_or(|at| at.elapsed() >= FOOTPRINT_INTERVAL) {
            self.record_use(me, None, self.memory.read());
        }
        self.record_footprint(group.id(), footprint);
        if let Some(((used, room), share)) = devices.zip(self.state.lock().shares.get_mut(&group.id())) {
            share.budgets.record_measurement(used, room);
        }
        duration
    }

    /// Checks that there is room for the objects that an operation adds. Messages are not refused here, because their senders
    /// wait until [`Self::check`] passes.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub(crate) fn admit(&self, group: &Group, op: &Op) -> Result<(), Refusal> {
        match group.read(|machine| machine.growth(op)) {
            Growth::Objects(bytes) => self.admit_objects(group.id(), bytes, RESERVE_BYTES),
            Growth::ConsumerObjects(bytes) => self.admit_objects(group.id(), bytes, CONSUMER_RESERVE_BYTES),
            Growth::None | Growth::Messages => Ok(()),
        }
    }

    /// Reserves room in the [budget](super::devices) of a user's MQTT devices.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub(crate) fn admit_for_devices(
        &self,
        group: GroupId,
        user: Option<&str>,
        demand: DeviceUsage,
    ) -> Result<BudgetReservation, Refusal> {
        if demand == DeviceUsage::default() {
            return Ok(BudgetReservation::default());
        }

        self.with_budgets(group, |budgets, room| budgets.admit(user.unwrap_or_default(), demand, room))
    }

    /// Checks that a user's MQTT devices may publish.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub(crate) fn check_devices(&self, group: GroupId, user: Option<&str>) -> Result<(), Refusal> {
        self.with_budgets(group, |budgets, room| budgets.check_overdraft(user.unwrap_or_default(), room))
    }

    /// Whether the devices of any user fail [`Self::check_devices`].
    pub(crate) fn holds_devices(&self, group: GroupId) -> bool {
        self.with_budgets(group, |budgets, room| Ok(budgets.has_overdraft(room))).unwrap_or_default()
    }

    /// `check` also receives the current room. Everything passes before the first measurement.
    fn with_budgets<T: Default>(
        &self,
        group: GroupId,
        check: impl FnOnce(&mut Budgets, DeviceUsage) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let mut state = self.state.lock();
        let free_bytes = state.free_memory_for(group);
        let disk_bytes = state.free_bytes.saturating_sub(self.watermarks.disk_free_bytes_min);
        let share = state.shares.get_mut(&group);
        let Some((room, share)) = share.and_then(|share| Some((share.budgets.room?, share))) else {
            return Ok(T::default());
        };

        let room = DeviceUsage { memory_bytes: share.unused_bytes(free_bytes), disk_bytes, ..room };
        check(&mut share.budgets, room)
    }

    /// Waits until a group has room for a publish. Keep the result until the publish is answered. It is `None` if the group has
    /// stopped.
    pub(crate) async fn reserve(
        &self,
        group: GroupId,
        messages: u64,
        payload_bytes: u64,
    ) -> Option<OwnedSemaphorePermit> {
        loop {
            if let Reservation::Permits { count, room } =
                self.reservation_for(group, messages, payload_bytes)?
            {
                if let Ok(permits) = Arc::clone(&room).try_acquire_many_owned(count) {
                    return Some(permits);
                }

                // The publishes that were ahead may have used up the share.
                let permits = room.acquire_many_owned(count).await.ok();
                if let Reservation::Permits { .. } = self.reservation_for(group, messages, payload_bytes)? {
                    return permits;
                }
            }
            sleep(FOOTPRINT_INTERVAL).await;
        }
    }

    /// See [`Share::reserve_leases`].
    pub(crate) fn reserve_leases(&self, group: GroupId, count: u64) -> u64 {
        let mut state = self.state.lock();
        let free_bytes = state.free_memory_for(group);

        state.shares.get_mut(&group).map_or(count, |share| share.reserve_leases(count, free_bytes))
    }

    /// Whether the leader may move dead letters that reach several queues.
    pub(crate) fn may_multiply_messages(&self, group: GroupId) -> bool {
        self.state.lock().shares.get(&group).is_none_or(Share::may_multiply_messages)
    }

    /// Compares all shares with the current free memory.
    pub(super) fn update_shares(&self) {
        self.update_state(|state| {
            let groups: Vec<GroupId> = state.shares.keys().copied().collect();
            for group in groups {
                state.change_share(group, |_, _| ());
            }
        });
    }

    pub(super) fn record_footprint(&self, group: GroupId, footprint: Footprint) {
        self.update_state(|state| state.change_share(group, |share, _| share.record_footprint(footprint)));
    }

    pub(super) fn admit_objects(
        &self,
        group: GroupId,
        bytes: u64,
        reserve_bytes: u64,
    ) -> Result<(), Refusal> {
        let has_room = self.update_state(|state| {
            state.change_share(group, |share, free| share.admit_objects(bytes, reserve_bytes, free))
        });
        if has_room {
            return Ok(());
        }

        let text = "too little memory is left for this virtual host: delete queues or bindings, consume messages, or add memory";
        Err(Refusal::new(Reason::LimitReached, text))
    }

    /// `None` if the group has stopped.
    fn reservation_for(&self, group: GroupId, messages: u64, payload_bytes: u64) -> Option<Reservation> {
        let state = self.state.lock();

        Some(state.shares.get(&group)?.reservation_for(messages, payload_bytes, state.free_memory_for(group)))
    }
}

impl State {
    /// The memory below this node's limit. It is 0 if this node, or the nodes that a majority of the group needs, are short.
    pub(super) fn free_memory_for(&self, group: GroupId) -> u64 {
        let is_short = self.ram.is_tripped() || self.leaders.get(&group).is_some_and(|leader| leader.memory);

        if is_short { 0 } else { self.free_memory_bytes.unwrap_or(u64::MAX) }
    }

    /// Changes the share of a group, and decides again whether it is used up. `change` also receives the free memory.
    fn change_share<T>(&mut self, group: GroupId, change: impl FnOnce(&mut Share, u64) -> T) -> T {
        let free_bytes = self.free_memory_for(group);
        let share = self.shares.entry(group).or_default();
        let result = change(share, free_bytes);
        share.update(free_bytes);

        let shortage = share.shortage();
        if shortage.memory && !self.over_share.contains_key(&group) {
            let bytes = share.footprint.bytes();
            tracing::warn!(%group, bytes, free_bytes, "a virtual host has used up its share of the memory");
        }

        insert_or_clear(&mut self.over_share, group, shortage);
        result
    }
}
