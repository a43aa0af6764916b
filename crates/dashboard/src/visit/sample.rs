//! The part of a sample that depends on its viewer.

use quorate_broker::{Caller, visible_status};
use quorate_client::stats::ClusterSample;
use quorate_client::v1;
use quorate_types::Millis;
use std::ops::Deref;
use std::sync::Arc;

/// A sample for one viewer. Its field `status` hides that of the shared sample, which names the objects of all virtual hosts.
pub(crate) struct ViewerSample {
    /// The status that `quorate cluster status` would show to the viewer.
    pub(crate) status: v1::StatusResponse,
    shared: Arc<ClusterSample>,
}

impl ViewerSample {
    pub(crate) fn new(shared: Arc<ClusterSample>, caller: &Caller) -> Self {
        Self { status: visible_status(&shared.status, caller, Millis::new(shared.clock_ms)), shared }
    }
}

impl Deref for ViewerSample {
    type Target = ClusterSample;

    fn deref(&self) -> &ClusterSample {
        &self.shared
    }
}
