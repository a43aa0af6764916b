//! Adds, lists and removes bindings.

use super::queues::QueueOrStream;
use super::streams::find_stream;
use super::{VirtualHost, refused};
use quorate_amqp::topology::BindingId;
use quorate_amqp::{Exception, ReplyCode};
use quorate_machine::{Start, VhostOp};
use quorate_topology::{Binding, Destination, Route};
use quorate_types::{Reason, Refusal, Selector};

impl VirtualHost {
    pub(crate) async fn bind(&self, binding: &Binding) -> Result<(), Exception> {
        let route = self.check_binding("bind", binding).await?;
        let op = VhostOp::add_route(binding.source.clone(), route);
        self.check_operation("bind", &op, self.exchange(&binding.source))?;

        self.call(op).await?.map(drop).map_err(|refusal| self.binding_exception(binding, &refusal))
    }

    /// As in RabbitMQ, it is no error if the binding or one of its ends is missing.
    pub(crate) async fn unbind(&self, binding: &Binding) -> Result<(), Exception> {
        let Some(route) = self.route_to_unbind(binding).await? else { return Ok(()) };

        self.remove_route(binding, route).await
    }

    /// Removes the stored binding that has this ID, and the ends and the key of `binding`.
    pub(crate) async fn unbind_by_id(&self, binding: &Binding, id: BindingId) -> Result<(), Exception> {
        let Some(mut route) = self.route_to_unbind(binding).await? else { return Ok(()) };

        for stored in self.stored_selectors(binding).await? {
            if BindingId::of(&stored) == id {
                let (Route::ToQueue(_, selector) | Route::ToTopic(_, selector)) = &mut route;
                *selector = stored;
                self.remove_route(binding, route.clone()).await?;
            }
        }
        Ok(())
    }

    /// Returns the conditions of the bindings that have the ends and the key of `binding`.
    pub(crate) async fn list_bindings(&self, binding: &Binding) -> Result<Vec<Selector>, Exception> {
        self.check_may_inspect("describe_topic", self.exchange(&binding.source))?;
        match &binding.destination {
            Destination::Queue(queue) => self.check_may_inspect("describe_queue", self.queue(queue))?,
            Destination::Exchange(exchange) => {
                self.check_may_inspect("describe_topic", self.exchange(exchange))?
            }
        }

        self.stored_selectors(binding).await
    }

    async fn stored_selectors(&self, binding: &Binding) -> Result<Vec<Selector>, Exception> {
        let listed = self.read_current(|vhost| {
            let stream = match &binding.destination {
                Destination::Queue(queue) => find_stream(vhost, queue).map(Destination::Exchange),
                Destination::Exchange(_) => None,
            };
            let selectors = vhost
                .selectors_between(binding.source.as_str(), stream.as_ref().unwrap_or(&binding.destination));

            Ok(selectors
                .into_iter()
                .filter(|selector| selector.filter.as_str() == binding.key())
                .cloned()
                .collect())
        });
        listed.await
    }

    /// `None` if an end of the binding is missing.
    async fn route_to_unbind(&self, binding: &Binding) -> Result<Option<Route>, Exception> {
        match self.check_binding("unbind", binding).await {
            Err(exception) if exception.code == ReplyCode::NotFound => Ok(None),
            checked => checked.map(Some),
        }
    }

    async fn remove_route(&self, binding: &Binding, route: Route) -> Result<(), Exception> {
        let source = binding.source.clone();
        let op = match route {
            Route::ToQueue(queue, selector) => VhostOp::Unbind { topic: source, queue, selector },
            Route::ToTopic(to, selector) => VhostOp::UnbindTopic { from: source, to, selector },
        };

        let Err(refusal) = self.call(op).await? else { return Ok(()) };
        match refusal.reason {
            Reason::BindingNotFound | Reason::TopicNotFound | Reason::QueueNotFound => Ok(()),
            _ => Err(refused(&refusal)),
        }
    }

    /// Checks the permissions and both ends of a binding, and returns its route.
    async fn check_binding(&self, act: &str, binding: &Binding) -> Result<Route, Exception> {
        // The selector depends on the type of the exchange, so only the grants can be checked before that is looked up.
        let source = binding.source.clone();
        let selectors = Vec::new();
        let (op, destination) = match &binding.destination {
            Destination::Queue(queue) => (
                VhostOp::Bind {
                    topic: source,
                    queue: queue.clone(),
                    selectors,
                    start: Start::Latest,
                    create_topic: false,
                },
                self.queue(queue),
            ),
            Destination::Exchange(to) => {
                (VhostOp::BindTopic { from: source, to: to.clone(), selectors }, self.exchange(to))
            }
        };
        self.check_operation(act, &op, destination)?;

        let kind = self
            .look_up(|vhost| self.find_exchange(vhost, &binding.source).map(|config| config.kind))
            .await?;

        let selector = binding.selector(kind).map_err(|refusal| refused(&refusal));
        let topic = match &binding.destination {
            Destination::Queue(queue) => match self.check_usable(queue).await? {
                QueueOrStream::Queue => return Ok(Route::ToQueue(queue.clone(), selector?)),
                QueueOrStream::Stream(topic) => topic,
            },
            Destination::Exchange(exchange) => {
                self.look_up(|vhost| self.find_exchange(vhost, exchange).map(drop)).await?;
                exchange.clone()
            }
        };

        Ok(Route::ToTopic(topic, selector?))
    }

    fn binding_exception(&self, binding: &Binding, refusal: &Refusal) -> Exception {
        match (refusal.reason, &binding.destination) {
            (Reason::TopicNotFound, Destination::Queue(_)) => self.exchange(&binding.source).not_found(),
            // The refusal says which of the two exchanges was deleted since the check.
            (Reason::TopicNotFound, Destination::Exchange(_)) => ReplyCode::NotFound.for_refusal(refusal),
            (_, Destination::Queue(queue)) => self.queue_exception(queue, refusal),
            (_, Destination::Exchange(_)) => refused(refusal),
        }
    }
}
