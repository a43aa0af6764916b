//! The applications of a site: they create their topology, publish all the time, and read back what the cluster has.

use super::ledger::{Confirmed, Ledger};
use super::site::Site;
use super::stage::Stage;
use crate::net::SimNet;
use crate::oracle::Violation;
use crate::plan::CLIENT_PORT;
use crate::rng::{Rng, SeededEntropy};
use quorate_client::v1::LinkKey;
use quorate_client::{
    Client, ClientOptions, Message, Publisher, PublisherOptions, ReadFrom, ReadOptions, Settings,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const VHOSTS: [&str; 3] = ["/", "one", "two"];
const TOPIC: &str = "events";
/// A link that stays idle.
const LINK: &str =
    r#"{"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"}"#;
/// A publisher tries another node after this time.
const PUBLISH_TIMEOUT: Duration = Duration::from_millis(700);
/// The time limit for all calls of a check on a healthy cluster.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// A client of one node. It has the timeouts of production, because the status waits for each silent node.
pub(super) fn client_of(host: &str, seed: u64) -> Client {
    let options = ClientOptions {
        connect: Arc::new(SimNet::default()),
        entropy: Arc::new(SeededEntropy::new(seed)),
        insecure: true,
        ..ClientOptions::default()
    };
    let Ok(client) = Client::new(&[format!("{host}:{CLIENT_PORT}")], options) else {
        unreachable!("the address is valid")
    };

    client
}

/// Creates the missing virtual hosts and topics, and runs a link in each virtual host. After a total loss, this stands for the restore of a backup.
pub(super) fn create_topology(stage: &mut Stage, site: usize) -> Result<(), Violation> {
    check(stage, site, "the topology cannot be created", async |client| {
        for vhost in VHOSTS {
            client.create_vhost(vhost).await?;

            let client = client.vhost(vhost);
            client.create_topic(TOPIC, Settings::new().retention_age(Duration::from_secs(36_000))).await?;
            client.put_link(&LinkKey::shovel("relay"), LINK, Some(false)).await?;
        }
        Ok(())
    })
}

/// Checks that no leader of a healthy site runs a link.
pub(super) fn check_links_are_paused(site: &Site) -> Result<(), Violation> {
    let groups = site.pods.values().flat_map(|pod| pod.node.groups());

    for group in groups.filter(|group| group.quorum_ack_age().is_some()) {
        let runs_link = group.read(|machine| {
            machine.vhost().is_some_and(|vhost| vhost.links().iter().any(|link| !link.is_paused()))
        });
        if runs_link {
            return Err(Violation::new(
                "safety",
                format!("group {} runs a link after a recovery", group.id()),
            ));
        }
    }
    Ok(())
}

/// Checks that a healthy site confirms in every virtual host, has its confirmed messages, and has none of a copy.
pub(super) fn check_messages(stage: &mut Stage, site: usize) -> Result<(), Violation> {
    let ledger = Rc::clone(&stage.sites[site].ledger);
    let count = ledger.borrow().len();

    let stored = check(stage, site, "the cluster has no problems, but does not serve", async |client| {
        let mut stored = BTreeSet::new();
        for vhost in VHOSTS.map(|name| client.vhost(name)) {
            vhost.publisher(PublisherOptions::default()).publish(TOPIC, Message::new("check")).await?;

            let mut reader =
                vhost.read(TOPIC, ReadOptions { from: ReadFrom::Oldest, ..ReadOptions::default() });
            while let Some(read) = reader.next().await {
                stored.insert(String::from_utf8_lossy(&read?.message.payload).into_owned());
            }
        }
        Ok(stored)
    })?;

    if let Some(payload) = stored.iter().find(|payload| site == 0 && payload.starts_with("copy")) {
        return Err(Violation::new("safety", format!("the original has the message {payload} of its copy")));
    }
    ledger.borrow_mut().settle(count, &stored).map_err(|detail| Violation::new("safety", detail))
}

/// Starts one publisher for each virtual host. Each message goes to a random node, even to one that should no longer serve.
pub(super) fn start_publishers(stage: &Stage, site: usize, rng: &mut Rng) {
    let site = &stage.sites[site];

    for vhost in VHOSTS {
        let rng = Rng::new(rng.next(), vhost);
        stage.detach(publish(vhost, Rc::clone(&site.hosts), Rc::clone(&site.ledger), rng));
    }
}

async fn publish(
    vhost: &'static str,
    hosts: Rc<RefCell<Vec<String>>>,
    ledger: Rc<RefCell<Ledger>>,
    mut rng: Rng,
) {
    let mut publishers: BTreeMap<String, Publisher> = BTreeMap::new();

    for number in 0.. {
        sleep(rng.ms(20, 300)).await;
        let known = hosts.borrow().clone();
        let Some(host) = known.get(rng.index(known.len())) else { return };

        let open = || client_of(host, rng.next()).vhost(vhost).publisher(PublisherOptions::default());
        let publisher = publishers.remove(host).unwrap_or_else(open);
        let payload = format!("{host} {vhost} {number}.");

        if let Ok(Ok(receipt)) =
            timeout(PUBLISH_TIMEOUT, publisher.publish(TOPIC, Message::new(payload.clone()))).await
        {
            ledger.borrow_mut().record_confirm(Confirmed {
                vhost,
                payload,
                group: receipt.group,
                entry: receipt.log_id,
            });
            publishers.insert(host.clone(), publisher);
        }
    }
}

/// Runs `work` with a client of a node that serves applications. Its failure violates the property of progress.
fn check<T: 'static>(
    stage: &mut Stage,
    site: usize,
    failure: &str,
    work: impl AsyncFnOnce(Client) -> Result<T, Box<dyn Error>> + 'static,
) -> Result<T, Violation> {
    let violation = |detail: String| Violation::new("progress", format!("{failure}: {detail}"));
    let mut pods = stage.sites[site].pods.values();
    let pod = pods
        .find(|pod| pod.node.serves_applications())
        .ok_or_else(|| violation("no node is ready".to_owned()))?;

    let host = pod.node.host.clone();
    let seed = u64::try_from(stage.now().as_millis()).unwrap_or_default();
    let result = stage.call(async move { timeout(CHECK_TIMEOUT, work(client_of(&host, seed))).await? })?;
    result.map_err(|error| violation(error.to_string()))
}
