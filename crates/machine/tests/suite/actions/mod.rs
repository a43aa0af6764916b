//! Random operations for the model tests and the property tests.
//!
//! [`any_action`] generates an [`Action`], and a [`Translator`] turns it into an operation. An action cannot name a
//! session, a consumer or a lease, because those exist only while a test runs. It contains an index instead, which the
//! translator takes modulo the number of candidates. Fields named `node` are such indexes into the open node sessions.

mod generate;
mod messages;
mod settings;
mod translate;

pub(crate) use generate::{any_action, delete_everything, valid_verdict};
pub(crate) use messages::{Options, Publication, Run, ScannedMessage};
pub(crate) use settings::{plain_queue_config, queue_config, valid_queue_config};
pub(crate) use translate::Translator;

use quorate_machine::{ConsumerMode, DeadLetterRange, LeaseRange, Settlement, Verdict};
use quorate_topology::{QueueConfig, Settings, TopicConfig};

/// The name of a topic, queue or producer, or the text of a routing key or filter.
pub(crate) type Name = &'static str;

/// The names that a test uses. There are few of each kind, so that actions often refer to the same object.
pub(crate) struct Names {
    pub(crate) topics: &'static [Name],
    pub(crate) queues: &'static [Name],
    pub(crate) routing_keys: &'static [Name],
    pub(crate) filters: &'static [Name],
    pub(crate) producers: &'static [Name],
    /// Number of different message keys.
    pub(crate) keys: u8,
    /// Number of different message ids.
    pub(crate) message_ids: u8,
}

/// One action of a client, a node or the leader.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    // Time, sessions and the virtual host.
    AdvanceTime {
        ms: u64,
    },
    /// Starts or restarts a node.
    StartNode {
        node_id: u64,
    },
    ExpireNode {
        node: usize,
    },
    /// `None` resumes the node. Otherwise it has missed this many entries.
    SetNodeFailure {
        node: usize,
        missed_entries: Option<u64>,
        has_exited: bool,
    },
    OpenClient {
        timeout_ms: u64,
    },
    CloseClient {
        session_id: u64,
    },
    /// An `instance` of 0 means none.
    OpenProducer {
        producer: Name,
        instance: u8,
        timeout_ms: u64,
    },
    DeleteProducer {
        producer: Name,
    },
    /// Sends an earlier operation again.
    Retry {
        operation: usize,
    },
    CloseForRestore {
        revision: u64,
    },
    Close {
        revision: u64,
    },
    Open {
        revision: u64,
    },

    // Topics.
    CreateTopic {
        topic: Name,
        config: TopicConfig,
        annotations: Settings,
    },
    ConfigureTopic {
        topic: Name,
        config: TopicConfig,
    },
    DeleteTopic {
        topic: Name,
        if_unused: bool,
    },
    BindTopic {
        from: Name,
        to: Name,
        filters: Vec<Name>,
    },
    UnbindTopic {
        from: Name,
        to: Name,
        filter: Name,
    },

    // Queues.
    CreateQueue {
        node: usize,
        queue: Name,
        config: Box<QueueConfig>,
        owner: OwnerChoice,
        create_topic: bool,
        annotations: Settings,
    },
    ConfigureQueue {
        queue: Name,
        changes: Settings,
    },
    DeleteQueue {
        node: usize,
        queue: Name,
        if_unused: bool,
        if_empty: bool,
        owner: OwnerChoice,
    },
    RenewQueue {
        queue: Name,
    },
    Bind {
        topic: Name,
        queue: Name,
        filter: Name,
        start_offset: Option<u64>,
        create_topic: bool,
    },
    Unbind {
        topic: Name,
        queue: Name,
        filter: Name,
    },
    SetPaused {
        queue: Name,
        paused: bool,
    },

    // The messages of a queue.
    Purge {
        queue: Name,
        before: Option<u64>,
    },
    Redrive {
        queue: Name,
        ranges: Vec<DeadLetterRange>,
    },
    RedriveToOrigin {
        queue: Name,
        ranges: Vec<DeadLetterRange>,
    },
    Discard {
        queue: Name,
        ranges: Vec<DeadLetterRange>,
    },
    DiscardQueued {
        queue: Name,
        ranges: Vec<DeadLetterRange>,
    },
    Cancel {
        topic: Name,
        offset: u64,
    },
    Seek {
        queue: Name,
        to: SeekChoice,
    },

    // Publishers.
    Publish {
        sender: Sender,
        publications: Vec<Publication>,
    },
    Commit {
        sender: Sender,
        leases: Vec<LeaseChoice>,
        publications: Vec<Publication>,
        must_store: bool,
    },

    // Consumers.
    Attach {
        node: usize,
        queue: Name,
        consumer: NewConsumer,
    },
    /// Prefers a normal consumer of the node.
    MakePassive {
        node: usize,
        consumer: usize,
    },
    /// Prefers a passive consumer of the node.
    Pull {
        node: usize,
        consumer: usize,
    },
    SetCredit {
        consumer: ConsumerChoice,
        credit: u32,
    },
    ReportSent {
        consumer: ConsumerChoice,
        sent: u64,
    },
    /// Keeps the window open, because the model has none.
    ResizeWindow {
        consumer: ConsumerChoice,
        takes_bursts: bool,
    },
    Detach {
        consumer: ConsumerChoice,
        written: u64,
    },
    /// Settles arbitrary ranges, which may be stale.
    Settle {
        consumer: ConsumerChoice,
        settlements: Vec<Settlement>,
    },
    /// Settles part of an existing lease.
    SettleHeld {
        lease: LeaseChoice,
    },

    // The background tasks of the leader.
    /// Scans up to `count` offsets for a backfill, and finds these messages in rotation.
    Scan {
        count: u64,
        messages: Vec<ScannedMessage>,
    },
    /// Proposes the result of the last scan again.
    StaleScan,
    /// Moves up to `count` pending dead letters, and finds these messages in rotation.
    MoveDeadLetters {
        count: u64,
        messages: Vec<ScannedMessage>,
    },
    /// Proposes the last move of dead letters again.
    StaleDeadLetters,
    Rewrite {
        kind: RewriteKind,
    },
    /// Only reads the blocks, for a later `StaleCompaction` or `StaleMove`.
    PrepareRewrite {
        kind: RewriteKind,
    },
    StaleCompaction,
    StaleMove,
}

/// Constructors for the actions with which tests set up a virtual host.
impl Action {
    pub(crate) fn create_topic(topic: Name, config: TopicConfig) -> Self {
        Self::CreateTopic { topic, config, annotations: Settings::new() }
    }

    pub(crate) fn create_queue(queue: Name, config: QueueConfig) -> Self {
        Self::CreateQueue {
            node: 0,
            queue,
            config: Box::new(config),
            owner: OwnerChoice::None,
            create_topic: false,
            annotations: Settings::new(),
        }
    }

    pub(crate) fn delete_queue(queue: Name) -> Self {
        let owner = OwnerChoice::None;
        Self::DeleteQueue { node: 0, queue, if_unused: false, if_empty: false, owner }
    }

    pub(crate) fn bind(topic: Name, queue: Name, filter: Name) -> Self {
        Self::Bind { topic, queue, filter, start_offset: None, create_topic: false }
    }

    /// Attaches a normal consumer that has an identity.
    pub(crate) fn attach(queue: Name, number: u64, credit: u32) -> Self {
        let consumer = NewConsumer { number, credit, identity: 1, epoch: 1, ..NewConsumer::default() };
        Self::Attach { node: 0, queue, consumer }
    }
}

/// The session that sends a publish or a commit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sender {
    Node(usize),
    /// A current or former session of a producer, where 0 is the last one that was opened. The first node sends the
    /// request if no producer was opened yet.
    Producer(usize),
}

/// The owner of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OwnerChoice {
    None,
    /// This connection of the sending node.
    Connection(u64),
    /// A connection of a session that is not open.
    Unknown,
}

/// The target of a seek.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SeekChoice {
    Latest,
    Offset(u64),
    MillisAgo(u64),
}

/// A consumer that attaches.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewConsumer {
    pub(crate) number: u64,
    pub(crate) credit: u32,
    pub(crate) priority: i32,
    /// 0 means that the consumer has no identity.
    pub(crate) identity: u8,
    pub(crate) epoch: u64,
    pub(crate) mode: ConsumerMode,
    /// The leases that the consumer claims. It has only some of them, and the ranges can overlap.
    pub(crate) held: Vec<LeaseRange>,
}

/// The consumer that a request refers to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConsumerChoice {
    /// An index into the attached consumers.
    Attached(usize),
    /// The consumer of the first node with this number, which may not exist.
    Number(u64),
}

/// A settlement that is derived from an existing lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseChoice {
    pub(crate) consumer: usize,
    pub(crate) lease: usize,
    /// Number of messages to leave out at the start of the lease.
    pub(crate) skip: u64,
    /// Number of positions to include after the end of the lease.
    pub(crate) beyond: u64,
    /// Whether the settlement names the lease's attempt.
    pub(crate) correct_attempt: bool,
    pub(crate) verdict: Verdict,
    /// Empty for a settlement without a failure text.
    pub(crate) failure: &'static str,
}

/// The ways in which the leader rewrites blocks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RewriteKind {
    Compaction,
    SparseCompaction,
    /// Moves about this many blocks of small entries.
    Move {
        blocks_max: u64,
    },
}
