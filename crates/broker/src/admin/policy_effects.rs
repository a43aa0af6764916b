//! Describes what policies do to the objects of a virtual host: where each applies, and which messages a change removes.

use crate::admin::topology::listing::catalog::Catalog;
use crate::vhost::host_settings::HostSettings;
use quorate_auth::VisibleNames;
use quorate_machine::Entity;
use quorate_topology::{Declaration, PolicyKind, stream_name};
use quorate_wire::v1;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// See `ChangePolicyResponse.removals`.
const REMOVALS_MAX: usize = 10;
/// See `PolicyUse`.
const NAMES_MAX: usize = 5;

/// Describes the largest of the `removals` that the settings `new` cause.
pub(crate) fn largest_removals(
    removals: &[(Entity, u64)],
    catalog: &Catalog,
    new: &HostSettings,
    visible: &VisibleNames,
) -> Vec<v1::QueueRemoval> {
    let mut largest = Vec::from_iter(removals.iter().filter(|(object, _)| visible.contains(object.name())));
    largest.sort_by_key(|(_, messages)| Reverse(*messages));

    let describe = |(object, messages): &(Entity, u64)| match (object, catalog.declaration(object)) {
        (Entity::Queue(name), Some(old)) => {
            let changed = Declaration { policies: new.policies_of(object, old), ..old.clone() };
            v1::QueueRemoval::new(name.as_str(), *messages, &old.queue_config(), &changed.queue_config())
        }
        _ => v1::QueueRemoval {
            queue: shown_name(object).to_owned(),
            messages: *messages,
            ..Default::default()
        },
    };
    largest.into_iter().take(REMOVALS_MAX).map(describe).collect()
}

/// Finds the objects that each policy matches.
pub(crate) async fn uses(catalog: &Catalog, settings: &HostSettings) -> Vec<v1::PolicyUse> {
    let queues = catalog.queues.iter().map(|(name, queue)| (Entity::Queue(name.clone()), &queue.declaration));
    let topics = catalog.topics.iter().map(|(name, topic)| (Entity::Topic(name.clone()), &topic.declaration));
    let objects = Vec::from_iter(queues.chain(topics));
    let mut uses = BTreeMap::new();

    for (object, declaration) in &objects {
        let name = shown_name(object);
        let applied = declaration.policies.names();

        for kind in [PolicyKind::User, PolicyKind::Operator] {
            let matching = settings.matching(kind, name, declaration.object_type(object.family()));

            // The objects of the broker and of links are exempt from policies that match them.
            let Some(winner) = matching.iter().find(|policy| applied.contains(&policy.name)) else {
                continue;
            };
            for policy in &matching {
                let is_operator = kind == PolicyKind::Operator;
                let entry = uses.entry((is_operator, &policy.name)).or_insert_with(|| v1::PolicyUse {
                    policy: policy.name.clone(),
                    is_operator,
                    ..Default::default()
                });
                add_object(entry, name, &winner.name);
            }
        }
        tokio::task::consume_budget().await;
    }

    uses.into_values().collect()
}

fn add_object(entry: &mut v1::PolicyUse, name: &str, winner: &str) {
    if entry.policy == winner {
        entry.applied += 1;
        if entry.applied_names.len() < NAMES_MAX {
            entry.applied_names.push(name.to_owned());
        }
    } else {
        entry.outranked += 1;
        if entry.winners.len() < NAMES_MAX {
            entry.winners.insert(name.to_owned(), winner.to_owned());
        }
    }
}

/// The name that policies match. That of a stream has no prefix.
fn shown_name(object: &Entity) -> &str {
    stream_name(object.name()).unwrap_or(object.name())
}
