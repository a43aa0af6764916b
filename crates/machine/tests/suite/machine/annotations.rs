//! The limits of annotations, and their way through rows and backups.

use crate::common::{Driver, VHOST, configure, queue_name, reason, topic};
use crate::properties::backup::backup_and_restore;
use proptest::prelude::*;
use quorate_machine::{ConfigureMode, Declare, DeleteConditions, Entity, VhostOp, VhostState};
use quorate_topology::{Declaration, Settings};
use quorate_types::{Limits, Reason};
use std::collections::BTreeMap;

/// Room for two and a half of the largest maps, so that four owners reach the limit of the virtual host.
const VHOST_BYTES_MAX: u32 = 160 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Topic(&'static str),
    Queue(&'static str),
}

/// A topic and a queue share each name, and often their ID.
const OWNERS: [Owner; 4] = [Owner::Topic("a"), Owner::Topic("b"), Owner::Queue("a"), Owner::Queue("b")];

#[derive(Clone, Debug)]
enum Action {
    Create { key: &'static str, value_bytes: usize },
    Set { key: &'static str, value_bytes: usize },
    Remove { key: &'static str },
    Delete,
}

/// The length of each value, by owner and key.
type Model = BTreeMap<Owner, BTreeMap<&'static str, usize>>;

fn any_action() -> impl Strategy<Value = Action> {
    let key = || prop::sample::select(&["x", "y"][..]);
    // With a key of one byte, 65,471 bytes are exactly the limit of one owner.
    let value_bytes = || prop::sample::select(&[0, 20_000, 40_000, 65_471, 65_472][..]);

    prop_oneof![
        3 => (key(), value_bytes()).prop_map(|(key, value_bytes)| Action::Create { key, value_bytes }),
        4 => (key(), value_bytes()).prop_map(|(key, value_bytes)| Action::Set { key, value_bytes }),
        1 => key().prop_map(|key| Action::Remove { key }),
        1 => Just(Action::Delete),
    ]
}

impl Owner {
    fn operation(self, action: &Action) -> VhostOp {
        match *action {
            Action::Create { key, value_bytes } => {
                self.create(&Settings::new().annotation(key, Some(&"v".repeat(value_bytes))))
            }
            Action::Set { key, value_bytes } => self.change(key, Some(&"v".repeat(value_bytes))),
            Action::Remove { key } => self.change(key, None),
            Action::Delete => match self {
                Self::Topic(name) => VhostOp::DeleteTopic { topic: topic(name), if_unused: false },
                Self::Queue(name) => {
                    VhostOp::DeleteQueue { queue: queue_name(name), conditions: DeleteConditions::default() }
                }
            },
        }
    }

    fn create(self, annotations: &Settings) -> VhostOp {
        match self {
            Self::Topic(name) => Declare::topic(topic(name), Declaration::new(annotations)).into(),
            Self::Queue(name) => Declare::queue(queue_name(name), Declaration::new(annotations)).into(),
        }
    }

    fn change(self, key: &str, value: Option<&str>) -> VhostOp {
        let object = match self {
            Self::Topic(name) => Entity::Topic(topic(name)),
            Self::Queue(name) => Entity::Queue(queue_name(name)),
        };
        configure(object, Settings::new().annotation(key, value), ConfigureMode::KeepMessages)
    }

    fn not_found(self) -> Reason {
        match self {
            Self::Topic(_) => Reason::TopicNotFound,
            Self::Queue(_) => Reason::QueueNotFound,
        }
    }
}

/// The model after the action, or the reason why the action must be refused.
fn expected(mut model: Model, owner: Owner, action: &Action) -> Result<Model, Reason> {
    match *action {
        Action::Create { key, value_bytes } => _ = model.entry(owner).or_insert([(key, value_bytes)].into()),
        Action::Set { key, value_bytes } => {
            _ = model.get_mut(&owner).ok_or(owner.not_found())?.insert(key, value_bytes)
        }
        Action::Remove { key } => _ = model.get_mut(&owner).ok_or(owner.not_found())?.remove(key),
        Action::Delete => _ = model.remove(&owner).ok_or(owner.not_found())?,
    }

    let sizes =
        model.values().map(|map| map.iter().map(|(key, bytes)| key.len() + bytes + 64).sum::<usize>());
    let fits =
        sizes.clone().all(|bytes| bytes <= 64 << 10) && sizes.sum::<usize>() <= VHOST_BYTES_MAX as usize;
    if fits { Ok(model) } else { Err(Reason::LimitReached) }
}

fn assert_matches_model(vhost: &VhostState, model: &Model) {
    for owner in OWNERS {
        let found = match owner {
            Owner::Topic(name) => vhost.topic_declaration(name),
            Owner::Queue(name) => vhost.queue_declaration(name),
        };
        let lengths =
            found.map(|found| found.current.annotations().map(|(key, value)| (key, value.len())).collect());
        assert_eq!(lengths, model.get(&owner).cloned(), "{owner:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn annotations_match_a_model_and_survive_a_restart_and_a_restore(
        actions in prop::collection::vec((prop::sample::select(&OWNERS[..]), any_action()), 1..40),
    ) {
        let limits = Limits { annotation_bytes_max: VHOST_BYTES_MAX, ..Limits::default() };
        let mut driver = Driver::with_limits(VHOST, limits);
        let session = driver.open_node_session(1, 1);
        let mut model = Model::new();

        for (owner, action) in actions {
            let (reply, _) = driver.run(session, owner.operation(&action));
            let expected = expected(model.clone(), owner, &action);
            assert_eq!(reason(&reply), expected.as_ref().err().copied(), "{owner:?} {action:?}");

            model = expected.unwrap_or(model);
            assert_matches_model(driver.state(), &model);
            driver.check();
        }

        assert_eq!(driver.reloaded().vhost(), Some(driver.state()));
        let (restored, _) = backup_and_restore(&driver, 2, 100);
        assert_matches_model(restored.state(), &model);
    }
}
