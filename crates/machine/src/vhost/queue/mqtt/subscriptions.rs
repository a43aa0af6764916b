//! Adds and ends the filters of a session, and forgets an ended filter when its messages are settled.

use super::{Session, SessionFilter};
use crate::context::Context;
use crate::op_error::{Limit, refuse_if};
use crate::rows::{LoadError, RowKey};
use crate::vhost::{Queue, STEPS_PER_BINDING};
use quorate_types::Limits;
use quorate_types::mqtt::TopicFilter;

/// The most shared subscriptions of a session. Each needs a consumer.
const SHARES_MAX: usize = 100;

/// A session settles almost all of its messages in order. So the search for unneeded filters ends after this many needed ones.
const NEEDED_FILTERS_MAX: usize = 8;

/// A session has room for this many versions of each filter: the current one, the last one, and one for a message that is stuck.
const VERSIONS: usize = 3;

impl Session {
    /// Checks that the session has room for a new filter, or for a new version of a current one.
    pub(crate) fn check_room_for(&self, filter: &TopicFilter, limits: &Limits) -> Result<(), Limit> {
        let filters = &self.filters;
        let is_new = filters.find(filter).is_none();

        let max = limits.bindings_max;
        refuse_if!(
            (is_new && filters.current_count() >= max as usize) || filters.count() >= VERSIONS * max as usize,
            Limit::MqttFilters { max }
        );

        let adds_share = is_new && filter.group().is_some();
        refuse_if!(
            adds_share && filters.shared().count() >= SHARES_MAX,
            Limit::MqttShares { max: SHARES_MAX }
        );
        Ok(())
    }
}

impl Queue {
    /// Adds a filter to the session. No current filter may have its text.
    pub(crate) fn add_filter(&mut self, number: u64, stored: SessionFilter, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.filters_mut().insert(number, stored);
            ctx.touch(RowKey::MqttFilter(self.id, number));
        }
    }

    /// Loads the row of a filter.
    pub(crate) fn load_filter(&mut self, number: u64, stored: SessionFilter) -> Result<(), LoadError> {
        let key = RowKey::MqttFilter(self.id, number);
        let filters = self.mqtt.as_mut().ok_or_else(|| LoadError::dangling(key))?.filters_mut();
        refuse_if!(filters.find(&stored.filter).is_some(), LoadError::contradiction(key));

        filters.insert(number, stored);
        Ok(())
    }

    /// Makes a filter apply to no message from `position` on.
    pub(crate) fn end_filter(&mut self, number: u64, position: u64, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.filters_mut().end(number, position);
            ctx.touch(RowKey::MqttFilter(self.id, number));
        }

        self.forget_if_settled(number, ctx);
    }

    /// Removes the unneeded filters that a short search finds, before a subscription adds this one.
    pub(crate) fn make_room_for_filter(&mut self, filter: &TopicFilter, ctx: &mut Context) {
        self.forget_oldest_filters(NEEDED_FILTERS_MAX, ctx);

        // One stuck message needs all filters of its time, so the search from the oldest ends before the later versions.
        let versions = self.mqtt.iter().flat_map(|session| session.filters.versions(filter));
        let ended = versions.filter_map(|(number, stored)| stored.until.map(|_| number));
        for number in Vec::from_iter(ended.take(VERSIONS)) {
            self.forget_if_settled(number, ctx);
        }
    }

    /// Removes all ended filters that apply to no unsettled message.
    pub(crate) fn forget_settled_filters(&mut self, ctx: &mut Context) {
        self.forget_oldest_filters(usize::MAX, ctx);
    }

    /// Removes the ended filters that apply to no unsettled message, oldest first, until it has seen `needed_max` others.
    fn forget_oldest_filters(&mut self, needed_max: usize, ctx: &mut Context) {
        let ended = self.mqtt.iter().flat_map(|session| session.filters.ended());
        let mut settled = Vec::new();

        for (visited, (number, stored)) in ended.enumerate() {
            if visited - settled.len() == needed_max {
                break;
            }
            settled.extend((!self.has_unsettled_in(stored.positions())).then_some(number));
        }

        for number in settled {
            self.forget_if_settled(number, ctx);
            ctx.count_steps(STEPS_PER_BINDING);
        }
    }

    fn forget_if_settled(&mut self, number: u64, ctx: &mut Context) {
        let stored = self.mqtt.as_ref().and_then(|session| session.filters.get(number));
        let is_settled = stored.is_some_and(|stored| {
            stored.filter.group().is_some() || !self.has_unsettled_in(stored.positions())
        });

        if is_settled && let Some(session) = &mut self.mqtt {
            session.filters_mut().remove(number);
            ctx.touch(RowKey::MqttFilter(self.id, number));
        }
    }
}
