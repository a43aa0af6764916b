//! Invariant: if clients keep their state while their virtual host goes back in time, each message that is confirmed
//! afterwards arrives.
//!
//! gRPC, AMQP and MQTT each have a publisher and a receiver. They remember sessions, leases, offsets and packet identifiers.

mod clients;

use crate::oracle::Violation;
use crate::plan::GUEST;
use crate::promotion::{finish, replace_voters};
use crate::rng::Rng;
use crate::run::{advance, wait_for};
use crate::workload::HOSTS;
use crate::world::World;
use quorate_client::{BackupReader, BackupSource, BackupWriter, Client, v1};
use quorate_client::{CallError, Settings};
use quorate_types::{mqtt, simulation};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const ORIGINAL: &str = "lasting";
const RESTORED: &str = "restored";
const QUEUE: &str = "queue";
const STREAM: &str = "stream";
const KEY: &str = "k";
const PROTOCOLS: [&str; 3] = ["gRPC", "AMQP", "MQTT"];

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Where the clients connect.
#[derive(Clone, Copy)]
struct Place {
    node: u64,
    vhost: &'static str,
}

struct Survivors {
    place: watch::Sender<Place>,
    next_number: Cell<u64>,
    /// Messages from this number on must arrive. `None` until the current place has the queues and the subscription.
    first_counted: Cell<Option<u64>>,
    is_subscribed: Cell<bool>,
    has_traffic: Cell<bool>,
    /// The protocol of each confirmed message.
    confirmed: RefCell<BTreeMap<u64, &'static str>>,
    received: RefCell<BTreeSet<(&'static str, u64)>>,
}

pub(crate) fn check(world: &mut World<'_>) {
    if let Err(detail) = run(world) {
        world.shared.oracle.borrow_mut().report(Violation::new("timeline", detail));
    }
}

fn run(world: &mut World<'_>) -> Result<(), String> {
    let mut rng = Rng::new(world.plan.seed, "timeline");
    let standby = world.cluster.standby().filter(|_| world.corrupted().is_none()).cloned();
    let survivors = start_clients(world, standby.as_ref().map(|standby| standby.id.get()));
    wait_for(world, STEP_TIMEOUT, "the survivors did not start", |_| survivors.lacks_confirms(5));
    advance(world, rng.ms(0, 1_000));

    let lost_time = rng.ms(200, 1_000);
    let (place, probe) = if let Some(standby) = standby {
        standby.retired.set(true);
        standby.cut_power(&mut world.sim);
        advance(world, lost_time);
        HOSTS.iter().for_each(|host| world.sim.crash(*host));
        replace_voters(world, &standby)?;
        (Place { node: standby.id.get(), vhost: ORIGINAL }, "clients outlived a promotion")
    } else {
        let shared = Rc::clone(&world.shared);
        let restoring =
            async move { restore_later(&shared.client(&mut rng, None).ok_or("no client")?, lost_time).await };
        finish(world, "archivist", restoring)?.map_err(|error| format!("the restore has failed: {error}"))?;
        (Place { node: 2, vhost: RESTORED }, "clients outlived a restore")
    };

    // Enough messages follow to reach every number of the lost history.
    let count = survivors.confirmed.borrow().len();
    survivors.first_counted.set(None);
    survivors.is_subscribed.set(false);
    survivors.place.send_replace(place);
    wait_for(world, STEP_TIMEOUT, "the survivors did not continue", |_| survivors.lacks_confirms(count));

    survivors.has_traffic.set(false);
    wait_for(world, STEP_TIMEOUT, "a message of the new timeline did not arrive", |_| {
        survivors.first_missing()
    });
    simulation::reached(probe);
    Ok(())
}

fn start_clients(world: &mut World<'_>, standby: Option<u64>) -> Rc<Survivors> {
    let survivors = Rc::new(Survivors {
        place: watch::Sender::new(Place { node: 1, vhost: ORIGINAL }),
        next_number: Cell::new(0),
        first_counted: Cell::new(None),
        is_subscribed: Cell::new(false),
        has_traffic: Cell::new(true),
        confirmed: RefCell::default(),
        received: RefCell::default(),
    });
    let own = Rc::clone(&survivors);
    let shared = Rc::clone(&world.shared);

    world.spawn_client("survivors", async move {
        let Some(client) = shared.client_of(&mut shared.rng("survivors"), [1, standby.unwrap_or(2)]) else {
            return;
        };
        futures::join!(own.run_clients(&client), own.set_up_each_place(&client, shared.workload.users));
    });
    survivors
}

async fn restore_later(client: &Client, delay: Duration) -> Result<(), Box<dyn Error>> {
    let mut writer = BackupWriter::begin(Vec::new(), "simulation", 0).await?;
    client.back_up(ORIGINAL, BackupSource::Majority, &mut writer, |_| ()).await?;
    let (_, backup) = writer.end().await?;
    sleep(delay).await;

    let names = BTreeMap::from([(ORIGINAL.to_owned(), RESTORED.to_owned())]);
    client.restore(&mut BackupReader::begin(backup.as_slice()).await?, &names, |_| ()).await?;
    Ok(())
}

async fn set_up(client: &Client, vhost: &str, has_users: bool) -> Result<(), CallError> {
    client.create_vhost(vhost).await?;
    if has_users {
        let [configure, write, read] = [".*"; 3].map(str::to_owned);
        client
            .set_permissions(GUEST, v1::Permissions { vhost: vhost.to_owned(), configure, write, read })
            .await?;
    }

    // The first connection of AMQP or MQTT creates the topic.
    let client = client.vhost(vhost);
    client.create_queue(QUEUE, Settings::new(), &[(mqtt::TOPIC, KEY)]).await?;
    client.create_queue(STREAM, Settings::new().queue_type("stream"), &[(mqtt::TOPIC, KEY)]).await
}

impl Survivors {
    /// The lost history can include the queues.
    async fn set_up_each_place(&self, client: &Client, has_users: bool) {
        let mut place = self.place.subscribe();

        loop {
            let vhost = place.borrow_and_update().vhost;
            while set_up(client, vhost, has_users).await.is_err() || !self.is_subscribed.get() {
                sleep(RETRY_DELAY).await;
            }
            self.first_counted.set(Some(self.next_number.get()));
            place.changed().await.ok();
        }
    }

    fn counted(&self) -> BTreeMap<u64, &'static str> {
        self.confirmed.borrow().clone().split_off(&self.first_counted.get().unwrap_or(u64::MAX))
    }

    fn lacks_confirms(&self, count: usize) -> Option<String> {
        let counted = self.counted();
        let has_all = PROTOCOLS.iter().all(|protocol| counted.values().any(|other| other == protocol));

        (counted.len() < count || !has_all)
            .then(|| format!("{} confirms, over {:?}", counted.len(), BTreeSet::from_iter(counted.values())))
    }

    fn first_missing(&self) -> Option<String> {
        self.counted().into_iter().find_map(|(number, publisher)| {
            let receiver = PROTOCOLS
                .into_iter()
                .find(|protocol| !self.received.borrow().contains(&(protocol, number)))?;
            Some(format!("{receiver} lacks the message {number} from {publisher}"))
        })
    }
}
