//! The replicated state machine of one Raft group: its state is a pure function of the group's log.
//!
//! [`Machine::apply`] takes a committed [`Batch`] of operations and returns a reply for each operation, and the effects
//! that nodes must carry out. It uses no clock, randomness, environment or disk, so the same log entries produce the
//! same bytes on every node. Its only time is *log time*: the highest timestamp of the batches applied so far.
//!
//! The state is persisted as rows. [`Machine::take_changes`] returns the rows that changed,
//! [`Machine::image`] returns all rows, and [`Machine::load`] rebuilds the state from them.
//!
//! A group is either a [`VhostState`], which holds topics and queues, or the [`System`] group (group 0), which holds
//! nodes, virtual hosts and replica placement. Both kinds have sessions, log time and a hash chain.

mod backup;
pub mod block;
mod boxed_map;
mod codec;
mod config;
mod context;
mod expected;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden_encodings;
mod limit_use;
mod machine;
mod message;
mod names;
mod op;
mod op_error;
mod paged;
mod rows;
mod sessions;
mod source_entry;
mod system;
mod timer_queue;
mod version;
mod vhost;

pub use backup::{ExtractedEntry, VhostBackup};
pub use codec::entry;
pub use op::publish_batch::{NewMessage, PublishBatch};
pub use op::restore::{
    ContentHash, EncodedRow, Restore, RestoreEntry, RestoreStep, RestoreToken, VhostHeader, VhostRestore,
};
pub use op::split_publish::SplitPublish;
pub use sessions::SEQUENCES_SKIPPED;
pub use source_entry::SourceEntry;

pub use config::deletion::{ConfigureMode, Deletion};
pub use config::link::{Link, LinkChange, LinkId, LinkKey, LinkKind, LinkPause, Links};
pub use config::vhost::{VhostConfig, VhostProperties, VhostSetting};
pub use limit_use::LimitUse;
pub use machine::Machine;
pub use message::added_headers::{AddedHeaders, Counter, first_and_last_death};
pub use message::block_slice::BlockSlice;
pub use message::cause::{Cause, Removals};
pub use message::counters::MessageCounters;
pub use message::event::{Attempt, EntryEvents, EventKind, MessageEvent, MessageRef, Place, TopicArrival};
pub use message::mqtt_options::{MqttOptions, RetainedChange};
pub use message::options::{KeyHash, MessageOptions};
pub use message::provenance::{Address, Death, DeathReason, Provenance};
pub use names::{DEFAULT_EXCHANGE, RETAINED_TOPIC, STREAM_PREFIX, delay_queue, delayed_topic};
pub use op::applied::{
    Answer, Appended, Applied, Deliver, Discarded, Effect, LeaseRun, RenderedReply, Reply, SettleResult,
};
pub use op::batch::{Batch, Envelope, Origin};
pub use op::declare::{Conflict, Declare};
pub use op::mqtt::{HandshakeStep, MqttConnect, MqttOp, MqttUser, MqttWill};
pub use op::publishes::{MalformedPublishes, PublishView, Publishes, PublishesBuilder, RunView, Runs};
pub use op::settlement::{LeaseRange, PermissionsChecksum, Settlement, Verdict};
pub use op::{
    Commit, CommitSettle, CompactedBlock, ConsumerIdentity, ConsumerMode, ConsumerToken, DeadLetterAction,
    DeadLetterRange, DeadLetterRun, DeadLetterSource, DeleteConditions, Match, MeasuredRun, MovedBlock,
    MovedFragments, NodeFailure, NodeRecord, Op, ProducerInstance, Publish, PublishRun, RetainedRun, Rewrite,
    RunLocation, RunRef, SessionOp, SettleAndPublish, Start, SystemOp, VhostOp, WindowSize,
};
pub use op_error::{Entity, Invalid, InvalidMessage, Limit, OpError, RestoreError, UnsupportedVersion};
pub use rows::{LoadError, is_page_row};
pub use sessions::NodeSession;
pub use sessions::owner::SessionOwner;
pub use sessions::producers::ProducerView;
pub use system::definitions::{DefinitionFiles, DefinitionsEvent, Fingerprint, NodeStart};
pub use system::quota::{Quota, QuotaTarget};
pub use system::sign_ins::{SignIn, SignIns, SigningKey, SigningKeys};
pub use system::users::{
    AccessChange, Grant, PasswordHash, RoleRecord, TopicPermission, TopicPermissionChange, UserChange,
    UserRecord,
};
pub use system::{Drain, Move, NodeStatus, Placement, RecoveredCluster, ReplicaCount, System, VhostView};
pub use version::ADDED_VARIANTS;
pub use vhost::mqtt::{
    DeviceUsage, DueWill, MqttFilters, MqttMatch, MqttSessionView, MqttStats, RetainedView,
    SESSION_PACKET_IDS, UnknownIds, session_packet_id,
};
pub use vhost::{
    BackfillView, Backlog, BindingView, CompactableBlock, ConsumerView, DeadLettersView, EventCounts,
    Footprint, Growth, Loss, Pause, PeekPage, PeekStates, PeekedRun, PeekedState, PendingDeadLetters,
    PendingRun, Poison, QueueActivity, QueueBytes, QueueFigures, QueueHealth, QueueLength, QueuePurpose,
    QueueStats, QueueView, Scan, SparseSearch, Stall, TopicBindingView, TopicStats, TopicView, TraceRoute,
    Unmeasured, UnroutedKey, VhostState, VhostStats, VhostTotals, Violation, entries_in_row, figures_of,
};
