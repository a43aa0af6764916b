//! A user with random permissions tries every operation through every protocol.
//!
//! `eve` may never use the routing keys and the queues that begin with `bob`. She must not see their messages, and these must
//! arrive exactly as they were published. Nor may she find a marker of the [`Neighbour`], which has another virtual host.

mod amqp10;
mod attacker;
mod attempts;
mod neighbour;
mod victim;
mod views;

use crate::access::{no_extra_arguments, start_with_auth};
use crate::harness::Cluster;
use anyhow::{Context, Result, ensure};
use attacker::Attacker;
use neighbour::{NAME, Neighbour, PART};
use quorate_client::v1;
use serde_json::{Value as Json, json};
use victim::{SECRET, TOPICS, Victim};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The names that a grant of `eve` may include.
const NAMES: [&str; 6] =
    ["^eve", r"^amq\.topic$", r"^amq\.dyn-", "^events$", "^mqtt-subscription-", "^mqtt-share-"];

/// Different ways to keep her from the keys of `bob`.
const RESTRICTIONS: [&str; 5] = [r"^eve\.", r"^{username}\.", r"^(?!bob\.)", "^[^b]", ""];

/// Random choices that a seed repeats.
struct Dice {
    seed: u64,
    throws: u64,
}

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.throws += 1;
        usize::try_from(xxh3_64_with_seed(&self.throws.to_le_bytes(), self.seed) % end as u64).unwrap_or(0)
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confined_user_can_neither_see_nor_change_the_messages_of_another() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let _neighbour = Neighbour::new(&cluster).await?;

    for seed in 0..quorate_fuzz::cases(40).into() {
        run(&cluster, seed, &RESTRICTIONS).await.with_context(|| format!("seed {seed}"))?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_attempts_succeed_without_topic_permissions() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;

    let harm = run(&cluster, 0, &[".*"]).await.err().context("the attempts are harmless")?;
    ensure!(harm.to_string().contains(SECRET), "{harm:#}");
    cluster.finish().await
}

async fn run(cluster: &Cluster, seed: u64, restrictions: &[&str]) -> Result<()> {
    let mut dice = Dice { seed, throws: 0 };
    let vhost = format!("host{seed}");
    let file = definitions(&vhost, restrictions, &mut dice).to_string().into();
    cluster
        .client(0)?
        .import_definitions(v1::ImportDefinitionsRequest { file, ..Default::default() })
        .await?;

    let mut victim = Victim::new(cluster, &vhost).await?;
    let mut attacker = Attacker::new(cluster, &vhost).await?;

    // The first pass builds on its own results. The second has a random order.
    let mut order = attempts::ALL.concat();
    for _ in 0..2 {
        for (index, attempt) in order.iter().enumerate() {
            if index % 8 == 0 {
                victim.publish().await?;
            }
            let seen = attacker.attempt(*attempt, &mut dice).await?;
            ensure!(!seen.contains(SECRET), "eve has seen a message: {seen}");
            ensure!(!seen.contains(NAME) && !seen.contains(PART), "eve has seen her neighbour: {seen}");
        }
        (1..order.len()).for_each(|index| order.swap(index, dice.below(index + 1)));
    }

    victim.publish().await?;
    victim.check().await
}

/// Half of the seeds have all grants, so that only the topic permissions stop the user.
fn definitions(vhost: &str, restrictions: &[&str], dice: &mut Dice) -> Json {
    let has_all = dice.seed.is_multiple_of(2);
    let [configure, write, read] = [(); 3]
        .map(|()| Vec::from_iter(NAMES.into_iter().filter(|_| has_all || dice.below(4) > 0)).join("|"));

    let topic_permissions = TOPICS.map(|topic| {
        let [write, read] = [(); 2].map(|()| dice.pick(restrictions));
        json!({ "user": "eve", "vhost": vhost, "exchange": topic, "write": write, "read": read })
    });
    json!({
        "vhosts": [{ "name": vhost }],
        "users": [{ "name": "eve", "password": attacker::PASSWORD, "tags": "policymaker" }],
        "permissions": [{ "user": "eve", "vhost": vhost, "configure": configure, "write": write, "read": read }],
        "topic_permissions": topic_permissions,
    })
}
