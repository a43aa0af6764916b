//! Invariant: every state that a run reaches can be backed up and restored, and the copy equals the original.

use super::Violation;
use quorate_client::{BackupReader, BackupSource, BackupWriter, Client, v1};
use quorate_types::{DIRECT_REPLY_TO, simulation};
use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

const NAME: &str = "restore";
const ORIGINAL: &str = "/";
/// A storage failure that was injected earlier can still stop a node, and with it one attempt.
const ATTEMPTS: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The copy can have another leader, whose clock has drifted ahead. A message then expires in the copy up to this much earlier.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_millis(500);

/// A topic or a queue, without the fields that depend on its group or its consumers.
#[derive(Debug, PartialEq)]
enum Entity {
    Topic(Box<v1::Topic>),
    Queue(Box<v1::Queue>),
}

impl Entity {
    fn is_reply_queue(&self) -> bool {
        matches!(self, Self::Queue(queue) if queue.name().starts_with(DIRECT_REPLY_TO))
    }

    fn has_settings_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Topic(a), Self::Topic(b)) => a.name == b.name && a.declaration == b.declaration,
            (Self::Queue(a), Self::Queue(b)) => {
                a.name() == b.name() && a.declaration == b.declaration && a.stats().pause == b.stats().pause
            }
            _ => false,
        }
    }
}

/// Restores a backup of the idle cluster into a new virtual host, and compares the two.
pub(crate) async fn check(client: Client) -> Result<(), Violation> {
    let mut last_error = String::new();
    for attempt in 0..ATTEMPTS {
        match missing_in_copy(&client, &format!("copy{attempt}")).await {
            Ok(None) => {
                simulation::reached("backup restored and compared");
                return Ok(());
            }
            Ok(Some(difference)) => return Err(Violation::new(NAME, difference)),
            Err(error) => last_error = error.to_string(),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Err(Violation::new(NAME, format!("the backup cannot be restored: {last_error}")))
}

/// Describes the first topic or queue that differs in the copy.
async fn missing_in_copy(client: &Client, copy: &str) -> Result<Option<String>, Box<dyn Error>> {
    let before = entities(client, ORIGINAL).await?;
    back_up_and_restore(client, copy).await?;
    let restored = entities(client, copy).await?;

    // A reply queue belongs to a connection, and the copy has no connections.
    if let Some(orphan) = restored.iter().find(|entity| entity.is_reply_queue()) {
        return Ok(Some(format!("{orphan:?} is in the copy without its requester")));
    }

    // Messages and IDs expire even in an idle cluster, so only what has not changed can be compared.
    let after = entities(client, ORIGINAL).await?;
    let mut missing = before;
    missing.retain(|entity| !entity.is_reply_queue() && after.contains(entity) && !restored.contains(entity));

    if !missing.is_empty() {
        tokio::time::sleep(CLOCK_DIFFERENCE_MAX).await;
        if let Ok(later) = entities(client, ORIGINAL).await {
            missing.retain(|entity| {
                later.contains(entity) || !restored.iter().any(|copy| copy.has_settings_of(entity))
            });
        }
    }

    Ok(missing.first().map(|entity| format!("{entity:?} is not in the copy, which has {restored:?}")))
}

async fn back_up_and_restore(client: &Client, copy: &str) -> Result<(), Box<dyn Error>> {
    let mut writer = BackupWriter::begin(Vec::new(), "simulation", 0).await?;
    client.back_up(ORIGINAL, BackupSource::Majority, &mut writer, |_| ()).await?;
    let (_, backup) = writer.end().await?;

    let mut reader = BackupReader::begin(backup.as_slice()).await?;
    let names = BTreeMap::from([(ORIGINAL.to_owned(), copy.to_owned())]);
    client.restore(&mut reader, &names, |_| ()).await?;
    Ok(())
}

async fn entities(client: &Client, vhost: &str) -> Result<Vec<Entity>, Box<dyn Error>> {
    let client = client.vhost(vhost);
    let mut entities = Vec::new();

    for topic in client.topics().await? {
        // The copy continues with offsets that the original cannot have reached.
        let first_offset = if topic.messages == 0 { 0 } else { topic.first_offset };
        let topic =
            v1::Topic { group: 0, first_offset, next_offset: 0, skipped_offsets: Vec::new(), ..topic };
        entities.push(Entity::Topic(Box::new(topic)));
    }
    for queue in client.queues().await? {
        let v1::QueueStats { name, counters, dead_letters, pause, .. } = queue.stats.unwrap_or_default();
        let stats = Some(v1::QueueStats { name, counters, dead_letters, pause, ..Default::default() });
        let kept = v1::Queue { stats, declaration: queue.declaration, ..Default::default() };
        entities.push(Entity::Queue(Box::new(kept)));
    }
    Ok(entities)
}
