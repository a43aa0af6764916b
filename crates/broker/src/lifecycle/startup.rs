//! Starts a node: binds the ports and opens the data directory. The rest happens in the background.

use super::assembly::Startup;
use super::data_directory::{self, Opened};
use super::failure::FailureSignal;
use super::halted::HaltedNode;
use super::ports::{PortServices, address_of, bind};
use super::{RunningBroker, StartError};
use crate::admin::rabbitmq_reporter::RabbitMqReporter;
use crate::api::Broker;
use crate::cluster::dialler::Dialler;
use crate::cluster::halt::Halt;
use crate::cluster::identity::Identity;
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::recovery::{Coordinator, Orders};
use crate::cluster::survey::{OwnReplicas, ReportSource, Surveyor};
use crate::config::Config;
use crate::environment::Environment;
use crate::net::BoundPort;
use crate::observe::metrics::DataMetrics;
use crate::peers::PeersService;
use crate::peers::port::{DeferredRaft, Protocols};
use crate::web::monitoring::Endpoints;
use futures::FutureExt;
use quorate_machine::NodeRecord;
use std::sync::Arc;

/// The implementation of [`Broker::start`].
pub(super) async fn start(
    broker: Broker,
    environment: Environment,
    protocols: Protocols,
) -> Result<RunningBroker, StartError> {
    let config = broker.config().clone();
    config.validate()?;
    config.check_exposure()?;

    let metrics = DataMetrics::default();
    let listeners = bind(&config, &environment, &protocols.servers, &metrics).await?;
    let ports = broker.0.ports.get_or_init(|| listeners.bound.clone());
    let (identity, opened) = data_directory::open(&config, &environment).await?;
    let me = own_record(&config, &identity, ports);

    let mut peer_list = config.peers.clone();
    peer_list.entry(config.node).or_insert_with(|| me.peer_address.clone());
    let dialler = Dialler::load(&environment, &identity, &me.peer_address, &peer_list).await;
    let pool = Arc::new(PeerPool::new(dialler.clone()));

    let surveyor = Surveyor::new(first_report(&identity, &opened), Arc::clone(&pool));
    let (orders, inbox) = Orders::new(identity.voter(), Arc::clone(&environment.disk), Arc::clone(&pool));
    let entropy = Arc::clone(&environment.entropy);
    let coordinator = Coordinator { surveyor: surveyor.clone(), orders: orders.clone(), dialler, entropy };
    let coordinator = Arc::clone(broker.0.coordinator.get_or_init(|| Arc::new(coordinator)));
    let peers = PeersService::new(me.clone(), peer_list.clone(), config.join, coordinator);
    peers.set_identity(&identity);

    let halt = opened.halt();
    broker.0.halt.get_or_init(|| halt);
    let failure = FailureSignal::new(Arc::clone(&environment.disk));
    let services = PortServices {
        pages: endpoints(&config, &environment, metrics, &identity, halt),
        peers,
        raft: DeferredRaft::default(),
        link_syntax: protocols.link_syntax,
        run_links: Arc::clone(&protocols.run_links),
        client_connections: Arc::clone(&listeners.client_table),
    };
    let mut tasks = services.listen(listeners, protocols, &broker, &environment, &failure.supervisor());

    let storage = opened.storage().cloned();
    let stop = broker.0.stop.clone();
    let life = match opened {
        Opened::Usable(storage) => {
            let (broker, failure) = (broker.clone(), failure.clone());
            let startup = Startup {
                config,
                environment,
                identity,
                storage,
                me,
                peer_list,
                services,
                broker,
                failure,
                stop,
            };
            startup.run(pool, inbox).boxed()
        }
        Opened::Halted(cause, storage) => {
            let failure = failure.clone();
            let node =
                HaltedNode { cause, config, environment, identity, me, pool, surveyor, orders, failure };
            stop.run_until_cancelled_owned(node.run(storage, inbox)).map(drop).boxed()
        }
    };
    tasks.push(failure.supervisor().spawn("startup and placement", life));
    Ok(RunningBroker { broker, storage, failure, tasks })
}

/// The source of the node's report until it has read its replicas.
fn first_report(identity: &Identity, opened: &Opened) -> Arc<dyn ReportSource> {
    match opened {
        Opened::Usable(storage) => {
            Arc::new(OwnReplicas { identity: identity.clone(), storage: storage.clone(), registry: None })
        }
        Opened::Halted(cause, _) => Arc::new(HaltedNode::unfinished_report(identity, *cause)),
    }
}

fn endpoints(
    config: &Config,
    environment: &Environment,
    metrics: DataMetrics,
    identity: &Identity,
    halt: Option<Halt>,
) -> Endpoints {
    let tls = [("client", &environment.client_tls), ("peer", &environment.peer_tls)];

    Endpoints {
        metrics,
        tls: tls.into_iter().filter_map(|(port, tls)| Some((port, tls.clone()?))).collect(),
        status: Arc::default(),
        rabbitmq: Arc::new(RabbitMqReporter::new(config)),
        is_restart: identity.cluster.is_some(),
        halt,
    }
}

/// Builds the record that this node advertises to the others.
fn own_record(config: &Config, identity: &Identity, ports: &[BoundPort]) -> NodeRecord {
    let bound = |name| address_of(ports, name).map(|address| address.to_string()).unwrap_or_default();
    let peer = config.advertise.peer.clone().or_else(|| config.peers.get(&config.node).cloned());
    NodeRecord {
        node: identity.node,
        incarnation: identity.incarnation,
        peer_address: peer.unwrap_or_else(|| bound("listen.peer")),
        client_address: config.advertise.client.clone().unwrap_or_else(|| bound("listen.client")),
    }
}
