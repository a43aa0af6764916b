//! Opens the two ends of a shovel. The source delivers nothing until the destination is ready, and its checkpoint is read.

use super::checkpoint::CheckpointQueue;
use super::confirms::Confirms;
use super::peer::Peer;
use super::problem::{Failure, Problem};
use super::source::{self, OpenSource};
use super::transactions::Transactions;
use super::{Runner, alongside, run_source};
use crate::definition::shovel::DeleteAfter;
use quorate_amqp::codec::method::{ConfirmSelect, LinkSelect};

/// A connection to the destination.
pub(super) enum OpenDestination {
    /// Another broker than Quorate.
    Confirms(Peer, Confirms),
    /// Quorate.
    Transactions(Peer, Transactions),
    /// The connection of the source.
    Atomic(Transactions),
}

impl Runner<'_> {
    /// Opens the destination, and the source unless `kept` still works.
    pub(super) async fn open<'s>(
        &mut self,
        kept: &'s mut Option<OpenSource>,
    ) -> Result<(&'s mut OpenSource, OpenDestination), Failure> {
        let mut peer =
            alongside(self.connect_destination(), run_source(kept)).await.map_err(Failure::Destination)?;

        if self.shovel.is_atomic() {
            source::declare(&mut peer, &self.shovel.source, self.context).await.map_err(Failure::Source)?;
            self.select_mode(&mut peer).await.map_err(Failure::Destination)?;
            let transactions = self.open_transactions(&mut peer, true, false).await?;

            let source = kept.insert(OpenSource::new(peer, self.shovel, self.context));
            self.start_source(source).await.map_err(Failure::Source)?;
            return Ok((source, OpenDestination::Atomic(transactions)));
        }

        let source = match kept.take() {
            Some(source) => kept.insert(source),
            None => kept.insert(self.connect_source().await.map_err(Failure::Source)?),
        };
        alongside(self.select_mode(&mut peer), source.run()).await.map_err(Failure::Destination)?;

        let destination = if peer.is_quorate() {
            let opening = self.open_transactions(&mut peer, source.peer.is_quorate(), source.has_consumed);
            let transactions = alongside(opening, source.run()).await?;
            OpenDestination::Transactions(peer, transactions)
        } else {
            OpenDestination::Confirms(peer, Confirms::default())
        };

        self.start_source(source).await.map_err(Failure::Source)?;
        Ok((source, destination))
    }

    async fn connect_destination(&self) -> Result<Peer, Problem> {
        let destination = &self.shovel.destination;
        let own = self.context.term.vhost().as_str();
        if self.shovel.source.on_demand && destination.uris.iter().any(|uri| uri.virtual_host != own) {
            return Err(Problem::CannotSeeDemand);
        }

        let mut peer = Peer::connect(&destination.uris, self.context).await?;
        if destination.keeps_address && !peer.is_quorate() {
            return Err(Problem::CannotKeepAddress);
        }
        if let Some(queue) = destination.queue().filter(|_| !destination.is_predeclared) {
            peer.ensure_queue(queue, &destination.queue_arguments).await?;
        }
        Ok(peer)
    }

    async fn select_mode(&self, peer: &mut Peer) -> Result<(), Problem> {
        if !peer.is_quorate() {
            return peer.call(ConfirmSelect::default()).await.map(drop);
        }

        let destination = &self.shovel.destination;
        let select = LinkSelect {
            id: &self.context.id,
            must_store: !destination.may_discard(),
            forbids_eviction: self.shovel.forbids_eviction(),
        };
        peer.call(select).await.map(drop)
    }

    async fn connect_source(&self) -> Result<OpenSource, Problem> {
        let definition = &self.shovel.source;
        let mut peer = Peer::connect(&definition.uris, self.context).await?;
        source::declare(&mut peer, definition, self.context).await?;

        if peer.is_quorate() {
            peer.call(LinkSelect { id: &self.context.id, ..Default::default() }).await?;
        }
        Ok(OpenSource::new(peer, self.shovel, self.context))
    }

    /// Takes over the checkpoint, if the shovel needs one.
    async fn open_transactions(
        &mut self,
        peer: &mut Peer,
        has_positions: bool,
        has_consumed: bool,
    ) -> Result<Transactions, Failure> {
        // Only a transaction that acks a message of the link can forbid evictions.
        let is_atomic = self.shovel.is_atomic();
        let needs_checkpoint = self.shovel.delete_after != DeleteAfter::Never
            || (!is_atomic && (has_positions || self.shovel.forbids_eviction()));
        if !needs_checkpoint {
            return Ok(Transactions { checkpoint: None, is_atomic });
        }

        let opened = CheckpointQueue::open(peer, self.stamp.advance(), self.context).await;
        let (queue, record) = opened.map_err(Failure::Destination)?;

        // Another node may have stored, acked and forgotten the messages that this one still holds.
        if has_consumed && record.as_ref().is_none_or(|record| record.stamp.writer != self.stamp.writer) {
            return Err(Failure::Source(Problem::Replaced));
        }
        if let Some(progress) = record.and_then(|record| record.progress) {
            // The acks of a transaction whose answer was lost have removed its messages, so they are counted here.
            let unreported =
                self.progress.remaining.zip(progress.remaining).filter(|_| is_atomic && self.has_started);
            self.context
                .monitor
                .update(|status| status.moved += unreported.map_or(0, |(old, new)| old.saturating_sub(new)));
            self.adopt(progress);
        }

        // An empty batch makes this node the writer, and removes the markers.
        let mut transactions = Transactions { checkpoint: Some(queue), is_atomic };
        let stamp = self.stamp.advance();
        let storing = transactions.store(peer, Default::default(), &self.copier, &mut self.progress, stamp);
        storing.await.map_err(Failure::Destination)?;

        Ok(transactions)
    }

    /// Whether the shovel would return the messages to their queue forever. Any address can lead to this cluster, so only the origin
    /// of the source reveals that.
    fn would_circulate(&self, source_origin: [u8; 16]) -> bool {
        let term = &self.context.term;
        let destination = &self.shovel.destination;
        let is_local = destination.uris.iter().all(|uri| uri.is_in(term.vhost()));

        is_local
            && self.shovel.delete_after == DeleteAfter::Never
            && destination.queue().and_then(|queue| term.queue_origin(queue)) == Some(source_origin)
    }

    /// Forgets the positions that the source cannot deliver, and counts the messages that the shovel must move.
    async fn start_source(&mut self, source: &mut OpenSource) -> Result<(), Problem> {
        source.check()?;
        let report = source.inspect().await?;
        if self.would_circulate(report.origin) {
            return Err(Problem::SameQueue);
        }

        if std::mem::replace(&mut self.progress.origin, report.origin) != report.origin {
            self.progress.stored.remove_below(u64::MAX);
        }
        self.progress.stored.remove_below(report.lowest_unsettled);

        if self.shovel.delete_after == DeleteAfter::QueueLength && self.progress.remaining.is_none() {
            // The consumer takes over the messages that a former leader holds, so that they are counted.
            if source.peer.is_quorate() {
                self.adjust_consumer(source).await?;
            }
            self.progress.remaining = Some(source.count_waiting().await?);
        }

        // An empty source has no message that could block the shovel, and may drop a burst that exceeds the prefetch.
        if !self.shovel.source.on_demand && !source.has_consumed && source.count_waiting().await? == 0 {
            source.expect_size(self.traffic.message_bytes);
        }

        self.has_started = true;
        self.context.monitor.update(|status| status.remaining = self.progress.remaining);
        Ok(())
    }
}
