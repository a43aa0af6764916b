//! The variants of every enum that is stored or sent.

use crate::access::AccessChange;
use crate::applied::{Answer, Effect};
use crate::backlog::WhenFull;
use crate::backoff::Backoff;
use crate::backup::{NamespaceRestore, RestoreStep};
use crate::batch::Origin;
use crate::config::SubscriptionKind;
use crate::op::{Op, RunPlace, SeekTo, Start};
use crate::provenance::DeathReason;
use crate::quota::QuotaOf;
use crate::rows::RowKey;
use crate::sessions::Party;
use crate::settings::{ConfigureMode, SubscriptionSetting, TopicSetting};
use crate::settlement::Verdict;
use crate::shard::Holding;
use quorate_types::{Kind, MatchRule, Permission};

/// An enum whose variants are stored by their place.
pub(super) trait Variants {
    /// The names of all variants, in their order.
    const NAMES: &'static [&'static str];

    /// The name of this variant.
    fn variant(&self) -> &'static str;
}

/// There is no arm for the rest: a new variant does not compile until it is listed.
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
    "op" Op {
        Hello OpenSession OpenProducer DeleteProducer CloseSession ExpireNode Tick CreateTopic ConfigureTopic DeleteTopic
        CreateSubscription DeleteSubscription Bind Unbind BindTopic UnbindTopic Route Compact Purge Cancel Seek Mark DeleteMark
        CloseShard OpenShard Publish PublishEach Commit Attach Detach SetCredit Settle FormCluster RegisterNode CreateNamespace
        KeepNamespace DeleteNamespace RaiseVersion Gather Restore RestoreNamespace Access PutQuota DeleteQuota JoinNode RemoveNode
        ForgetNode MoveGroup GroupMoved BeginDrain EndDrain Redrive RedriveToOrigin Discard ConfigureSubscription
    }
    "answer" Answer {
        Done SessionOpened ProducerOpened Published PublishedEach Committed Settled Purged Cancelled NamespaceCreated Restored DeadLetters
        Configured
    }
    "key" RowKey {
        Meta Limits Session Answers Topic Binding Block Subscription Page Consumer Node Namespace Placement CatchUp Closing Mark
        GoneProducers TopicBinding MessageIds Newest Times Restore RestoredNamespace User Role Quota Place Moving Removed Drain
        FencedProducers Stale DeadLetters
    }
    "effect" Effect { Deliver CloseConsumer DropBlock PlacementChanged }
    "origin" Origin { Session Leader }
    "start" Start { Latest Offset Time }
    "seek" SeekTo { Start Mark }
    "verdict" Verdict { Ack Nack Reject NackAfter Extend Release }
    "holding" Holding { One Isolated Several }
    "run_place" RunPlace { Queued Dead }
    "configure_mode" ConfigureMode { KeepMessages AllowDeletion DryRun }
    "topic_setting" TopicSetting { RetentionAge RetentionBytes Ttl AlternateTopic Compacted MessageIdWindow }
    "subscription_setting" SubscriptionSetting {
        LeaseTimeout MaxAttempts Backoff DeadLetterTopic DeadLetterExpired DeadLetterAge DeadLetterMessagesMax DeadLetterBytesMax
        BacklogMessagesMax BacklogBytesMax WhenFull
    }
    "backoff" Backoff { None Fixed Linear Exponential }
    "when_full" WhenFull { RejectPublish DropOldest DeadLetterOldest }
    "subscription_kind" SubscriptionKind { Shared Exclusive Failover KeyShared }
    "match_rule" MatchRule { All Any }
    "death" DeathReason { Rejected MaxAttempts Expired BacklogFull }
    "party" Party { Client Node Producer }
    "kind_of_reason" Kind { Refused Retryable Fatal }
    "restore_step" RestoreStep { Begin Rows Blocks End }
    "namespace_restore" NamespaceRestore { Begin Open GiveUp }
    "access" AccessChange { CreateUser ChangeUser DeleteUser PutRole DeleteRole }
    "quota_of" QuotaOf { Namespace User }
    "permission" Permission { Publish Consume Configure Administer }
}
