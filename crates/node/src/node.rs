//! Puts the protocols on top of the broker, and starts and stops them.

use axum::Router;
use futures::future::BoxFuture;
use quorate_amqp_server::AmqpServer;
use quorate_broker::{
    BoundPort, Broker, Caller, Client, Config, Environment, Failure, Protocols, RunningBroker, StartError,
    WebServer,
};
use quorate_consensus::Group;
use quorate_grpc::Grpc;
use quorate_http_api::HttpApi;
use quorate_management::ManagementApi;
use quorate_mqtt_server::MqttServer;
use quorate_wire::InProcess;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A running node. Dropping it stops nothing: call [`Node::shutdown`].
pub struct Node {
    broker: Broker,
    running: RunningBroker,
    grpc: Grpc,
    management: Arc<ManagementApi>,
    http_api: Arc<HttpApi>,
    /// Passes the router to the web ports. `None` once it is used.
    web_router: Option<oneshot::Sender<Router>>,
}

impl Node {
    /// Binds the ports and opens the data directory, then returns. The node finds or forms its cluster in the
    /// background. A node that cannot use its data stays unready, and answers the status and the commands that lead out.
    ///
    /// # Errors
    /// [`StartError`] if the configuration is invalid or leaves a port unprotected, a port cannot be bound, or the data
    /// directory is unusable.
    pub async fn start(config: Config, environment: Environment) -> Result<Self, StartError> {
        let broker = Broker::new(config, &environment).await;

        let amqp = AmqpServer::new(broker.clone(), Arc::clone(&environment.entropy));
        let mqtt = MqttServer::new(broker.clone(), Arc::clone(&environment.entropy));

        let admin_routes = quorate_grpc::admin_routes(&broker);
        let (routes, health_reports) =
            quorate_grpc::with_health_and_reflection(admin_routes.clone(), &broker);
        let grpc = Grpc::new(&broker, routes);

        let management = ManagementApi::new(broker.clone(), Arc::clone(&amqp));
        let http_api = HttpApi::new(broker.clone(), Arc::clone(&environment.entropy));

        let (web_router, router) = oneshot::channel();
        let services = grpc.clone();
        let web = WebServer::new(&broker, router, Box::new(move |client| services.in_process(client)));

        let protocols = Protocols {
            link_syntax: quorate_links::SYNTAX,
            run_links: quorate_links::runner(broker.clone(), Arc::clone(&amqp)),
            servers: vec![grpc.for_clients(), amqp, mqtt, web],
            proxied_calls: grpc.for_proxies(),
            node_calls: admin_routes,
        };
        let mut running = broker.start(environment, protocols).await?;
        running.spawn("health reports", health_reports);

        Ok(Self { broker, running, grpc, management, http_api, web_router: Some(web_router) })
    }

    /// The ports that the node has bound.
    pub fn ports(&self) -> &[BoundPort] {
        self.broker.ports()
    }

    /// The URL at which browsers reach the dashboard, if it has a port.
    pub fn dashboard_url(&self) -> Option<String> {
        self.broker.dashboard_url()
    }

    /// Serves `router`, the management API under `/api`, and the HTTP API under `/v1`, on the dashboard and management ports
    /// until the node stops.
    ///
    /// Each request has a [`quorate_broker::WebConnection`] in its extensions. Only the first call has an effect.
    pub fn serve_web(&mut self, router: Router) {
        if let Some(sender) = self.web_router.take() {
            let router = Arc::clone(&self.http_api).in_front_of(router);

            // This fails only if the node has stopped.
            drop(sender.send(Arc::clone(&self.management).in_front_of(router)));
        }
    }

    /// The node's gRPC services with all permissions, for the program that runs the node. Their calls do not count as a connection.
    pub fn services(&self) -> InProcess {
        self.grpc.in_process(Client::internal(Caller::Unrestricted))
    }

    /// Starts the service that signs the dashboard's cookies.
    pub fn sign_ins(&self) -> quorate_broker::SignIns {
        quorate_broker::SignIns::start(&self.broker)
    }

    /// A watch of the failure that forces the node to stop. Its value is `None` while the node is healthy.
    pub fn failed(&self) -> watch::Receiver<Option<Failure>> {
        self.running.failed()
    }

    /// Why the node is not ready to serve, or `None` if it is ready.
    pub fn unready(&self) -> Option<String> {
        self.broker.unready_reason()
    }

    /// The replicas that run on this node. Empty until it belongs to a cluster.
    pub fn groups(&self) -> Vec<Group> {
        self.running.groups()
    }

    /// Stops the node gracefully within `time_limit`: see [`RunningBroker::shutdown`].
    pub fn shutdown(self, time_limit: Duration) -> BoxFuture<'static, ()> {
        self.running.shutdown(time_limit)
    }
}
