//! Lists the variants of every enum that is stored or sent, so that a test can check that each has an example.

use crate::op::restore::RestoreStep;
use crate::op::restore::VhostRestore;
use quorate_topology::{Backoff, QueueKind, Routing, SettingValue, WhenFull};

use crate::config::deletion::ConfigureMode;
use crate::config::link::{LinkChange, LinkKind, LinkPause};
use crate::message::provenance::DeathReason;
use crate::op::applied::{Answer, Effect};
use crate::op::batch::Origin;
use crate::op::settlement::Verdict;
use crate::op::{
    ConsumerMode, DeadLetterAction, DeadLetterSource, MqttOp, Op, RunLocation, SessionOp, Start, SystemOp,
    VhostOp,
};
use crate::rows::RowKey;
use crate::sessions::SessionKind;
use crate::system::quota::QuotaTarget;
use crate::system::users::AccessChange;
use crate::vhost::Abandonment;
use quorate_types::{FilterKind, Kind, MatchRule, Permission};

/// An enum whose variants are encoded by their position.
pub(super) trait Variants {
    /// The names of all variants, in their order.
    const NAMES: &'static [&'static str];

    /// The name of this variant.
    fn variant(&self) -> &'static str;
}

/// Implements [`Variants`]. The match has no wildcard arm, so a new variant does not compile until it is listed.
macro_rules! variants {
    ($($kind:literal $enum:ident { $($variant:ident)+ })+) => {
        $(impl Variants for $enum {
            const NAMES: &'static [&'static str] = &[$(stringify!($variant)),+];

            fn variant(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => stringify!($variant),)+
                }
            }
        })+

        /// The variants of each kind of example.
        pub(super) fn all() -> Vec<(&'static str, &'static [&'static str])> {
            vec![$(($kind, <$enum as Variants>::NAMES)),+]
        }
    };
}

variants! {
    "op" Op { Session Vhost System Tick RaiseVersion }
    "session_op" SessionOp { OpenNodeSession OpenSession OpenProducer DeleteProducer CloseSession ExpireNode SetNodeFailure }
    "vhost_op" VhostOp {
        Declare Configure DeleteTopic DeleteQueue RenewQueue Bind Unbind
        BindTopic UnbindTopic Publish Commit Cancel Attach Detach SetCredit ReportSent MakePassive Pull Settle SetPaused Purge Seek PreviewSeek
        ResolveDeadLetters Backfill Rewrite MoveDeadLetters Close CloseForRestore Open Restore
        ConfigureVhost Measure ChangeLink Mqtt BeginTimeline PauseLinks ResizeWindow SettleAndPublish
    }
    "system_op" SystemOp {
        FormCluster RegisterNode JoinNode RemoveNode ForgetNode Recover BeginDrain EndDrain SetReplicas
        MoveGroup GroupMoved CreateVhost
        DeleteVhost RestoreVhost Access PutQuota DeleteQuota RecordDefinitions OfferSigningKey SignOut
    }
    "answer" Answer {
        Done SessionOpened ProducerOpened Published Committed Settled Purged Cancelled VhostCreated Restored DeadLetters
        Configured Created Pulled Resumed Connected
    }
    "key" RowKey {
        Meta Limits Session ReplyPage Topic Binding Block Queue Leases Consumer Node Vhost Placement Backfill VhostStatus
        ExpiredProducers TopicBinding MessageIds KeyIndex BlockPage Restore RestoredVhost User Role Quota NodeStatus GroupMove RemovedNode Drain
        FencedProducers Superseded DeadLetters TopicDeclaration QueueDeclaration Cancelled
        ReadyPage DelayedPage EntryPage
        QueueMessageIds VhostProperties Policy Link MqttFilter Will Retained Replicas DefinitionFiles SigningKey SignOuts
        ParkedUnder
    }
    "mqtt_op" MqttOp {
        Connect Configure Subscribe Unsubscribe Publish Handshake PublishWill DeleteRetained
        RequestFlush ConfirmFlush Unpark
    }
    "effect" Effect { Deliver CloseConsumer DropBlock PlacementChanged RecordAck RequestFlush }
    "origin" Origin { Session Unnumbered }
    "start" Start { Latest Offset Time }
    "verdict" Verdict { Ack Nack Reject NackAfter Extend Release Return Skip Deny AutoAck Park }
    "dead_letter_source" DeadLetterSource { Retained Queued }
    "dead_letter_action" DeadLetterAction { Redrive Discard }
    "consumer_mode" ConsumerMode { Normal Exclusive Passive Mover Link PassiveLink }
    "link_kind" LinkKind { Shovel FederationUpstream FederationUpstreamSet Move }
    "link_pause" LinkPause { None Requested DestinationGone Imported }
    "link_change" LinkChange { Put Delete SetPaused Restart Finish Forget }
    "abandonment" Abandonment { LastConsumerLeft OwnerEnded }
    "run_place" RunLocation { Queued Dead }
    "configure_mode" ConfigureMode { KeepMessages AllowDeletion DryRun }
    "setting_value" SettingValue { Flag Integer Text Unset }
    "routing" Routing { Filters Name Hash }
    "filter_kind" FilterKind { Pattern Exact All }
    "backoff" Backoff { None Fixed Linear Exponential }
    "when_full" WhenFull { RejectPublish DropOldest DeadLetterNewest }
    "queue_kind" QueueKind { Shared Failover KeyOrdered }
    "match_rule" MatchRule { All Any }
    "death" DeathReason { Rejected MaxAttempts Expired BacklogFull }
    "party" SessionKind { Client Node Producer }
    "kind_of_reason" Kind { Refused Retryable Fatal }
    "restore_step" RestoreStep { Begin Rows Blocks End }
    "vhost_restore" VhostRestore { Begin Open Abort }
    "access" AccessChange { CreateUser ChangeUser DeleteUser PutRole DeleteRole }
    "quota_of" QuotaTarget { Vhost User }
    "permission" Permission { Publish Consume Configure Administer Observe }
}
