//! The rules of a virtual host that bind every protocol: its settings and links, its limits, and its internal objects.

use crate::config::vhost::policy_key;
use crate::{
    Answer, DEFAULT_EXCHANGE, Declare, Entity, Invalid, KeyHash, Limit, LimitUse, LinkChange, Links,
    LoadError, OpError, Reply, Settlement, Verdict, VhostConfig, VhostOp, VhostProperties, VhostSetting,
    VhostState,
};
use quorate_topology::{LINK_QUEUE_PREFIX, Policy, QueueType, is_link_queue, is_standard_exchange};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{ConsumerId, Limits, Millis, QueueName};

use crate::codec::{encode_row, encoded_len};
use crate::context::Context;
use crate::names::DELAY_PREFIX;
use crate::op_error::refuse_if;
use crate::rows::{self, RowKey};
use crate::vhost::mqtt::RETAINED_MAX;
use crate::vhost::routing::binding_cost::COMPLEX_WORDS_MAX;
use crate::vhost::{Queue, Topic};

/// Room for 10,000 policies of 300 bytes. All of them still fit into one log entry, and into one response.
const POLICY_BYTES_MAX: usize = 3 << 20;

/// The least that a policy counts, which limits their number to about 20,000.
const POLICY_BYTES_MIN: usize = 150;

/// Keeps every row well below 64 KiB.
const SETTING_BYTES_MAX: usize = 16 << 10;

impl VhostState {
    /// The settings of the virtual host. A change replaces the allocation, so [`Arc::ptr_eq`] detects it.
    pub fn vhost_config(&self) -> &Arc<VhostConfig> {
        &self.config
    }

    /// The links of the virtual host. A change replaces a shared allocation, so [`Arc::ptr_eq`] with a clone detects it.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    pub(crate) fn change_link(&mut self, change: &LinkChange, ctx: &mut Context) -> Reply {
        self.links.change(change, ctx)
    }

    /// The fixed limits of the virtual host. A limit for each topic or queue shows the highest use.
    pub(crate) fn limit_uses(&self, limits: &Limits, now: Millis) -> Vec<LimitUse> {
        let consumers = self.live_queues().map(Queue::attached_count).max().unwrap_or(0);
        let fan_out = self.live_topics().map(Topic::fan_out).max().unwrap_or(0);
        let keys = self.live_topics().map(Topic::key_count).max().unwrap_or(0);
        let message_ids = self.live_topics().map(|topic| topic.limited_message_ids(now)).max().unwrap_or(0);

        let mut uses = vec![
            LimitUse::new("queues and MQTT sessions", self.queue_names.len(), limits.queues_max),
            LimitUse::new("topics", self.topic_names.len(), limits.topics_max),
            LimitUse::new("possible receivers of one message", fan_out, limits.fan_out_max),
            LimitUse::new("consumers of one queue", consumers, limits.consumers_max),
            LimitUse::new("keys in one compacted topic", keys, limits.keys_max),
            LimitUse::new("message IDs in one topic", message_ids, limits.message_ids_max),
            LimitUse::new("retained messages", self.mqtt.retained.count(), RETAINED_MAX),
            LimitUse::new("words in complex patterns", self.complex_words(), COMPLEX_WORDS_MAX),
            LimitUse::new(
                "bytes of annotations",
                self.declarations.annotation_bytes(),
                limits.annotation_bytes_max,
            ),
            LimitUse::new("bytes of policies", policy_bytes(&self.config), POLICY_BYTES_MAX),
        ];
        uses.extend(self.links.limit_uses());
        uses
    }

    /// The words in the complex patterns of all topics. See [`COMPLEX_WORDS_MAX`].
    pub(crate) fn complex_words(&self) -> u64 {
        self.topics.values().map(|topic| topic.binding_index().cost.complex_words).sum()
    }

    /// See [`Links::pause_all`].
    pub(crate) fn pause_links(&mut self) {
        self.links.pause_all();
    }

    pub(crate) fn configure_vhost(&mut self, settings: &[VhostSetting], ctx: &mut Context) -> Reply {
        let mut config = VhostConfig::clone(&self.config);
        ctx.count_steps((config.policies.len() + settings.len()) as u64);

        for setting in settings {
            refuse_if!(
                encoded_len(setting) > SETTING_BYTES_MAX,
                Limit::SettingBytes { max: SETTING_BYTES_MAX }
            );
            config.replace(setting.clone());
        }
        refuse_if!(policy_bytes(&config) > POLICY_BYTES_MAX, Limit::PolicyBytes { max: POLICY_BYTES_MAX });

        self.config = Arc::new(config);
        for setting in settings {
            ctx.touch(match setting {
                VhostSetting::Policy(policy) => RowKey::Policy(policy_key(policy.kind, &policy.name)),
                VhostSetting::NoPolicy(kind, name) => RowKey::Policy(policy_key(*kind, name)),
                _ => RowKey::VhostProperties,
            });
        }
        Ok(Answer::Done)
    }

    /// Checks that a new queue or stream has an unused name, and is within the limit of the virtual host.
    pub(crate) fn check_can_add_queue(&self, name: &str) -> Result<(), OpError> {
        let is_taken = self.queue_names.contains_key(name) || self.topic_names.streams().contains_key(name);
        refuse_if!(is_taken, Invalid::QueueAndStream(name.to_owned()));

        let Some(max) = self.config.properties.queues_max else { return Ok(()) };

        // Checkpoints must not take the places of applications' queues. Any client can declare them, so they have an equal limit.
        let later = self.queue_names.range::<str, _>((Included(LINK_QUEUE_PREFIX), Unbounded));
        let checkpoints = later.take_while(|(name, _)| is_link_queue(name.as_str())).count();
        let all =
            self.queue_names.len() - self.config_counts.internal as usize + self.topic_names.streams().len();
        let queues = if is_link_queue(name) { checkpoints } else { all.saturating_sub(checkpoints) };
        refuse_if!(usize::try_from(max).is_ok_and(|max| queues >= max), Limit::VhostQueues { max });
        Ok(())
    }

    /// Refuses an operation that would break an object of the broker. An operator may still purge delayed messages.
    pub(crate) fn check_not_internal(&self, op: &VhostOp) -> Result<(), Invalid> {
        let object = match op {
            VhostOp::DeleteTopic { topic, .. } if is_standard_exchange(topic.as_str()) => {
                Entity::Topic(topic.clone())
            }
            VhostOp::Configure { object: Entity::Topic(topic), .. } if topic.as_str() == DEFAULT_EXCHANGE => {
                Entity::Topic(topic.clone())
            }
            VhostOp::Declare(declare) if declares_internal_queue(declare) => declare.object.clone(),
            VhostOp::Configure { object: Entity::Queue(queue), .. }
            | VhostOp::DeleteQueue { queue, .. }
            | VhostOp::Bind { queue, .. }
            | VhostOp::Attach { queue, .. }
            | VhostOp::SetPaused { queue, .. }
            | VhostOp::Seek { queue, .. }
                if queue.as_str().starts_with(DELAY_PREFIX) =>
            {
                Entity::Queue(queue.clone())
            }
            _ => match self.misused_mqtt_queue(op) {
                Some(queue) => Entity::Queue(queue.clone()),
                None => return Ok(()),
            },
        };

        Err(Invalid::Internal(object))
    }

    /// The queue of MQTT whose rules an operation would break. Policies apply to these queues, and an operator may pause, purge
    /// and delete them.
    fn misused_mqtt_queue<'a>(&'a self, op: &'a VhostOp) -> Option<&'a QueueName> {
        let name = match op {
            VhostOp::Configure { changes, .. } if changes.is_empty() => return None,
            VhostOp::Configure { object: Entity::Queue(queue), .. }
            | VhostOp::Bind { queue, .. }
            | VhostOp::Unbind { queue, .. }
            | VhostOp::Seek { queue, .. } => queue,
            VhostOp::Attach { queue, .. } if self.find_queue(queue.as_str())?.mqtt_session().is_some() => {
                queue
            }
            VhostOp::MakePassive { consumer } => self.session_queue_of(*consumer)?,
            VhostOp::Settle { consumer, settlements } if !fits_session(settlements) => {
                self.session_queue_of(*consumer)?
            }
            VhostOp::SettleAndPublish(both) => {
                both.settles.keys().find_map(|consumer| self.session_queue_of(*consumer))?
            }
            _ => return None,
        };

        is_reserved_queue(name.as_str()).then_some(name)
    }

    fn session_queue_of(&self, consumer: ConsumerId) -> Option<&QueueName> {
        let queue = self.queues.get(&self.consumers.get(&consumer)?.queue)?;

        queue.mqtt_session().is_some().then_some(queue.name())
    }

    pub(super) fn properties_row(&self) -> Option<Vec<u8>> {
        let properties = &self.config.properties;

        (*properties != VhostProperties::default()).then(|| encode_row(properties))
    }

    pub(super) fn load_policy(&mut self, key: KeyHash, bytes: &[u8]) -> Result<(), LoadError> {
        let policy: Policy = rows::decode(RowKey::Policy(key), bytes)?;
        refuse_if!(
            policy_key(policy.kind, &policy.name) != key,
            LoadError::contradiction(RowKey::Policy(key))
        );

        Arc::make_mut(&mut self.config).policies.insert(key, Arc::new(policy));
        Ok(())
    }
}

/// Whether an MQTT session has all of these verdicts. Its messages never fail.
fn fits_session(settlements: &[Settlement]) -> bool {
    let mut verdicts = settlements.iter().map(|settlement| settlement.verdict);

    verdicts
        .all(|verdict| verdict.completes_message() || matches!(verdict, Verdict::Release | Verdict::Park(_)))
}

/// Whether the type or the name is that of a queue which only the virtual host itself creates.
fn declares_internal_queue(declare: &Declare) -> bool {
    let Entity::Queue(name) = &declare.object else { return false };
    let queue_type = declare.declaration.queue_type();
    queue_type == QueueType::Delay
        || queue_type.is_mqtt()
        || name.as_str().starts_with(DELAY_PREFIX)
        || is_reserved_queue(name.as_str())
}

/// The size of all policies, as their limit counts it.
fn policy_bytes(config: &VhostConfig) -> usize {
    config.policies.values().map(|policy| encoded_len(policy).max(POLICY_BYTES_MIN)).sum()
}
