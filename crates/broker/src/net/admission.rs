//! The table of a port's connections, and the rules for closing one when a limit is reached.
//!
//! At a limit the node closes a connection of the owner that uses the most, or refuses to establish another one for
//! that owner. So a client that takes too much loses its own connections, and other clients are still served. The owner
//! is the user, or the source address if there is no user.
//!
//! A connection is *anonymous* until its protocol has identified the client, and *established* after that. Each kind
//! has its own limit. To *evict* a connection is to close it to make room for others.

use super::user_share::UserShare;
use super::{ConnectionDetails, Origin};
use crate::observe::metrics::Connections;
use parking_lot::Mutex;
use quorate_types::{Reason, Refusal};
use quorate_wire::{LogLimit, ReadMeter};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::ops::Bound;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum number of anonymous connections per port. At 64 KiB each, they take 128 MiB.
const ANONYMOUS_MAX: usize = 2_048;

/// Bytes that a client may send before it is identified. This bounds every buffer of TLS and of the protocol above it.
/// It is enough for a handshake and two TLS records of the largest size, 16 KiB, which the longest token can span.
const ANONYMOUS_BYTES_MAX: usize = 36 << 10;

/// A connection is stuck if its client reads nothing for this long. RabbitMQ has the same timeout.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a waiting task looks for room. Sending one large message takes about as long.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// In a storm of logins, a connection has at least this long to log in before it makes room for a newer one.
const LOGIN_GRACE: Duration = Duration::from_secs(3);

/// A source with more anonymous connections than this may be flooding the port, and gets no [`LOGIN_GRACE`].
const GRACE_CONNECTIONS_MAX: usize = 8;

/// The limits of one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PortLimits {
    pub(crate) anonymous_max: usize,
    pub(crate) established_max: usize,
    /// Bytes in the buffers of all established connections.
    pub(crate) bytes_max: usize,
}

impl PortLimits {
    /// The limits of a port that may have `sockets_max` connections of both kinds. Up to a quarter of them are anonymous.
    pub(crate) fn new(sockets_max: usize) -> Self {
        let anonymous_max = ANONYMOUS_MAX.min(sockets_max / 4);
        Self { anonymous_max, established_max: sockets_max - anonymous_max, bytes_max: usize::MAX }
    }
}

/// The open connections of one port, and their memory use.
pub struct ConnectionTable {
    limits: PortLimits,
    pub(super) metrics: Connections,
    table: Mutex<Table>,
    pub(super) error_log: LogLimit,
    /// Any user can cause denied actions as fast as it can send requests.
    pub(super) denial_log: LogLimit,
    /// The sum of [`Slot::bytes`].
    bytes: AtomicUsize,
    /// The part of `bytes` that waits for clients to read it.
    output_bytes: AtomicUsize,
    /// Limits the searches for stuck connections, because each visits all connections.
    stuck_searches: LogLimit,
}

#[derive(Default)]
struct Table {
    last_id: u64,
    anonymous: Owners,
    established: Owners,
}

/// The state that a connection shares with the table.
struct Slot {
    /// Newer connections have higher ids.
    id: u64,
    details: Arc<ConnectionDetails>,
    bytes: AtomicUsize,
    output: Mutex<Output>,
    accepted_at: Instant,
    /// Also cancelled when an operator closes the connection.
    evicted: CancellationToken,
    /// Set when the connection is established.
    user_share: OnceLock<Arc<UserShare>>,
}

/// The bytes that wait for one client to read them.
#[derive(Default)]
struct Output {
    bytes: usize,
    /// When the client last read some of them, or when the first of them were queued.
    moved_at: Option<Instant>,
}

impl ConnectionTable {
    pub(crate) fn new(limits: PortLimits, metrics: Connections) -> Arc<Self> {
        Arc::new(Self {
            limits,
            metrics,
            table: Mutex::default(),
            error_log: LogLimit::default(),
            denial_log: LogLimit::default(),
            output_bytes: AtomicUsize::new(0),
            stuck_searches: LogLimit::per_second(1),
            bytes: AtomicUsize::new(0),
        })
    }

    /// A table that no metric shows, with limits on its sockets and on the bytes in their buffers.
    pub fn without_metrics(sockets_max: usize, bytes_max: usize) -> Arc<Self> {
        Self::new(PortLimits { bytes_max, ..PortLimits::new(sockets_max) }, Connections::default())
    }

    pub(crate) fn established_max(&self) -> usize {
        self.limits.established_max
    }

    /// Whether a further login would be refused, or would evict a connection.
    pub(crate) fn is_full(&self) -> bool {
        self.table.lock().established.by_id.len() >= self.limits.established_max
    }

    /// Waits while [`Self::admit`] would evict a client that has had no time to log in. New clients then stay in the accept queue.
    pub(super) async fn wait_for_logins(&self) {
        while self.is_full_of_new_clients() {
            tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
        }
    }

    fn is_full_of_new_clients(&self) -> bool {
        let anonymous = &self.table.lock().anonymous;

        anonymous.by_id.len() >= self.limits.anonymous_max
            && anonymous.largest().is_some_and(|slots| {
                slots.len() <= GRACE_CONNECTIONS_MAX
                    && slots.values().all(|slot| slot.accepted_at.elapsed() < LOGIN_GRACE)
            })
    }

    /// Registers a new connection as anonymous. At the limit, this evicts the oldest anonymous connection of the source
    /// that has the most.
    pub(crate) fn admit(self: &Arc<Self>, source: IpAddr, origin: Origin) -> Arc<Admission> {
        self.metrics.accepted.inc();
        self.readmit(source, origin)
    }

    /// Like [`Self::admit`], for a connection that was already counted under the address of its proxy.
    pub(super) fn readmit(self: &Arc<Self>, source: IpAddr, origin: Origin) -> Arc<Admission> {
        let source = source.to_string();
        let mut table = self.table.lock();
        if table.anonymous.by_id.len() >= self.limits.anonymous_max
            && let Some((&oldest, _)) = table.anonymous.largest().and_then(Slots::first_key_value)
        {
            self.evict(&mut table.anonymous, oldest);
        }
        table.last_id += 1;
        let slot = Arc::new(Slot {
            id: table.last_id,
            details: Arc::new(ConnectionDetails::new(table.last_id, origin)),
            bytes: AtomicUsize::new(0),
            output: Mutex::default(),
            accepted_at: Instant::now(),
            evicted: CancellationToken::new(),
            user_share: OnceLock::new(),
        });
        table.anonymous.insert(&source, &slot);
        self.metrics.open.inc();
        Arc::new(Admission {
            port: Arc::clone(self),
            slot,
            source,
            owner: OnceLock::new(),
            has_request: AtomicBool::new(false),
            anonymous_bytes: AtomicUsize::new(0),
            unread_bytes: AtomicUsize::new(0),
            last_read: Mutex::new(Instant::now()),
        })
    }

    /// Returns up to `limit` established connections whose number is higher than `after`, oldest first.
    pub(crate) fn established(&self, after: u64, limit: usize) -> Vec<Arc<ConnectionDetails>> {
        let table = self.table.lock();
        let slots = table.established.by_id.range((Bound::Excluded(after), Bound::Unbounded));
        slots.take(limit).map(|(_, (_, slot))| Arc::clone(&slot.details)).collect()
    }

    /// Closes an established connection for an operator. Returns whether the connection was open.
    pub(crate) fn close(&self, number: u64, reason: String) -> bool {
        let Some(slot) = self.table.lock().established.remove(number) else { return false };

        // Only AMQP and MQTT can tell their clients the reason.
        if slot.details.opened_host().is_some() {
            slot.details.request_close(reason);
        } else {
            slot.evicted.cancel();
        }
        true
    }

    fn evict(&self, owners: &mut Owners, id: u64) {
        if let Some(slot) = owners.remove(id) {
            slot.evicted.cancel();
            self.metrics.evicted.inc();
        }
    }

    fn evict_stuck(&self) {
        let established = &mut self.table.lock().established;
        let stuck = established.by_id.iter().filter(|(_, (_, slot))| {
            slot.output.lock().moved_at.is_some_and(|at| at.elapsed() > SEND_TIMEOUT)
        });

        for id in Vec::from_iter(stuck.map(|(id, _)| *id)) {
            self.evict(established, id);
        }
    }

    /// Evicts connections until the port is within its memory limit. Each round evicts the largest connection of the
    /// owner that holds the most memory.
    fn shed_memory(&self) {
        let established = &mut self.table.lock().established;
        loop {
            let totals = established.slots.iter().map(|(owner, slots)| (bytes_of(slots), owner, slots));
            let totals: Vec<_> = totals.collect();
            if totals.iter().map(|(bytes, ..)| bytes).sum::<usize>() <= self.limits.bytes_max {
                return;
            }
            let Some((bytes, owner, slots)) = totals.into_iter().max_by_key(|(bytes, ..)| *bytes) else {
                return;
            };
            let Some(largest) = slots.values().max_by_key(|slot| slot.bytes.load(Relaxed)) else { return };
            let id = largest.id;
            tracing::warn!(owner, bytes, "closing a connection because client_buffer_bytes_max is reached");
            self.evict(established, id);
        }
    }
}

type Slots = BTreeMap<u64, Arc<Slot>>;

fn bytes_of(slots: &Slots) -> usize {
    slots.values().map(|slot| slot.bytes.load(Relaxed)).sum()
}

/// Connections, grouped by owner.
#[derive(Default)]
struct Owners {
    slots: BTreeMap<String, Slots>,
    /// The same connections with their owners, oldest first.
    by_id: BTreeMap<u64, (String, Arc<Slot>)>,
}

impl Owners {
    fn insert(&mut self, owner: &str, slot: &Arc<Slot>) {
        self.slots.entry(owner.to_owned()).or_default().insert(slot.id, Arc::clone(slot));
        self.by_id.insert(slot.id, (owner.to_owned(), Arc::clone(slot)));
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Slot>> {
        let (owner, slot) = self.by_id.remove(&id)?;
        let slots = self.slots.get_mut(&owner)?;
        slots.remove(&id);
        if slots.is_empty() {
            self.slots.remove(&owner);
        }
        Some(slot)
    }

    /// The connections of the owner that has the most. Among equals, of the owner with the oldest connection.
    fn largest(&self) -> Option<&Slots> {
        self.slots.values().max_by_key(|slots| (slots.len(), std::cmp::Reverse(slots.keys().next().copied())))
    }
}

/// A connection's handle to its entry in the [`ConnectionTable`]. The connection reports its owner, activity and memory
/// use through this handle. Dropping it removes the entry.
pub struct Admission {
    pub(super) port: Arc<ConnectionTable>,
    slot: Arc<Slot>,
    /// The client's address, which is the owner while the connection is anonymous.
    source: String,
    /// Set when the connection is established.
    owner: OnceLock<String>,
    has_request: AtomicBool,
    anonymous_bytes: AtomicUsize,
    unread_bytes: AtomicUsize,
    last_read: Mutex<Instant>,
}

impl Admission {
    /// An established connection of `owner` that belongs to no port: it is never listed or evicted, and no metric counts it.
    pub(crate) fn unlisted(owner: &str, origin: Origin) -> Arc<Self> {
        let admission = ConnectionTable::without_metrics(1, usize::MAX).admit(origin.remote.ip(), origin);
        // This cannot fail, because the table holds no other connection.
        drop(admission.establish(Some(owner)));
        admission
    }

    /// Makes this an established connection of `user`, or of its source address if there is no user. Call it only while
    /// the connection is anonymous.
    ///
    /// At the connection limit, this evicts the newest connection of the owner that has the most, if that owner has at
    /// least two more than this one.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no connection can be evicted at the limit, or if this connection was itself evicted.
    pub fn establish(&self, user: Option<&str>) -> Result<(), Refusal> {
        let owner = user.unwrap_or(&self.source);
        let limit_reached = || {
            self.port.metrics.refused.inc();
            Refusal::new(Reason::Unavailable, "this node has reached its connection limit: try another node")
        };
        let mut table = self.port.table.lock();
        if self.slot.evicted.is_cancelled() {
            return Err(limit_reached());
        }
        if table.established.by_id.len() >= self.port.limits.established_max {
            let own_count = table.established.slots.get(owner).map_or(0, Slots::len);
            let largest = table.established.largest().filter(|slots| slots.len() > own_count + 1);
            let (&newest, _) = largest.and_then(Slots::last_key_value).ok_or_else(limit_reached)?;
            self.port.evict(&mut table.established, newest);
        }
        table.anonymous.remove(self.slot.id);
        let sibling = table.established.slots.get(owner).and_then(|slots| slots.values().next());
        let user_share = sibling.and_then(|slot| slot.user_share.get().cloned());
        self.slot.user_share.get_or_init(|| user_share.unwrap_or_else(|| Arc::new(UserShare::new())));
        if let Some(user) = user {
            self.slot.details.user.get_or_init(|| user.to_owned());
        }
        table.established.insert(self.owner.get_or_init(|| owner.to_owned()), &self.slot);
        self.note_request();
        Ok(())
    }

    /// Removes this anonymous connection from the table, because another limit applies to it from now on. It is
    /// no longer anonymous, and takes no place among the established connections of this port.
    pub(crate) fn hand_over(&self) {
        self.port.table.lock().anonymous.remove(self.slot.id);
        self.owner.get_or_init(|| self.source.clone());
        self.note_request();
    }

    /// The user, or the source address if there is no user.
    pub fn owner(&self) -> &str {
        self.owner.get().unwrap_or(&self.source)
    }

    /// The facts that a list of connections shows.
    pub fn details(&self) -> &Arc<ConnectionDetails> {
        &self.slot.details
    }

    /// Whether the client is identified.
    pub fn is_established(&self) -> bool {
        self.owner.get().is_some()
    }

    /// Records that the client has sent a request. The port closes connections that send none.
    pub fn note_request(&self) {
        self.has_request.store(true, Relaxed);
    }

    pub(super) fn has_request(&self) -> bool {
        self.has_request.load(Relaxed)
    }

    /// The bytes that the node has read while the connection was anonymous, including the TLS handshake.
    pub(crate) fn anonymous_bytes(&self) -> usize {
        self.anonymous_bytes.load(Relaxed)
    }

    /// When the node last received bytes on this connection.
    pub fn last_read(&self) -> Instant {
        *self.last_read.lock()
    }

    /// Completes when the connection must be closed: to make room for others, or because an operator asked for it.
    pub async fn evicted(&self) {
        self.slot.evicted.cancelled().await;
    }

    /// Waits until this connection's owner may read blocks from disk. `None` for an anonymous connection.
    pub(crate) async fn read_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.slot.user_share.get()?.block_reads).acquire_owned().await.ok()
    }

    /// Runs `work` within the [`UserShare`] of this connection's owner. An anonymous connection has no share, because its
    /// protocol allows it very little work.
    pub async fn run_in_turns<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let share = self.slot.user_share.get();
            let turn = match share {
                Some(share) => share.turn().await,
                None => None,
            };
            let started = Instant::now();
            let polled = futures::poll!(&mut work);
            let must_yield = share.is_some_and(|share| share.record(started.elapsed()));
            if must_yield {
                tokio::task::yield_now().await;
            }
            drop(turn);
            match polled {
                Poll::Ready(output) => return output,
                // A wake-up of `work` may have arrived during the yield, so poll it again.
                Poll::Pending if must_yield => {}
                Poll::Pending => futures::pending!(),
            }
        }
    }

    /// Counts memory of this connection against the port's limit, until the returned guard is dropped. A guard that is
    /// created while the connection is anonymous never counts anything.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        Charge::new(self, bytes, Use::Other)
    }

    /// Like [`Admission::charge`], for received bytes that are not decoded yet. These also count in [`Admission::unread_bytes`].
    pub fn charge_unread(self: &Arc<Self>, bytes: usize) -> Charge {
        Charge::new(self, bytes, Use::Unread)
    }

    /// Like [`Admission::charge`], for bytes that wait for the client to read them.
    pub fn charge_output(self: &Arc<Self>, bytes: usize) -> Charge {
        Charge::new(self, bytes, Use::Output)
    }

    /// Whether large messages may be queued for this client. Output may take half of the port's memory, and each owner may
    /// hold as much of that half as is still free.
    pub(crate) fn has_output_room(&self) -> bool {
        let own = self.slot.user_share.get().map_or(0, |share| share.output_bytes.load(Relaxed));
        let free = (self.port.limits.bytes_max / 2).saturating_sub(self.port.output_bytes.load(Relaxed));

        own <= free
    }

    /// Waits for [`Self::has_output_room`]. Closes the stuck connections that hold the room.
    pub(crate) async fn wait_for_output_room(&self) {
        while !self.has_output_room() {
            if self.port.stuck_searches.allow().is_some() {
                self.port.evict_stuck();
            }
            tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
        }
    }

    fn record_output(&self, previous_bytes: usize, bytes: usize) {
        let change = bytes.wrapping_sub(previous_bytes);
        self.port.output_bytes.fetch_add(change, Relaxed);
        if let Some(share) = self.slot.user_share.get() {
            share.output_bytes.fetch_add(change, Relaxed);
        }

        let mut output = self.slot.output.lock();
        output.bytes = output.bytes.wrapping_add(change);
        if bytes < previous_bytes || output.moved_at.is_none() {
            output.moved_at = (output.bytes > 0).then(Instant::now);
        }
    }

    /// Number of received bytes that are not decoded yet.
    pub fn unread_bytes(&self) -> usize {
        self.unread_bytes.load(Relaxed)
    }
}

impl ReadMeter for Admission {
    fn allow_read(&self) -> io::Result<()> {
        if !self.is_established() && self.anonymous_bytes() >= ANONYMOUS_BYTES_MAX {
            return Err(io::Error::other("the client sent too much before it authenticated"));
        }
        Ok(())
    }

    fn record_read(&self, bytes: usize) {
        if !self.is_established() {
            self.anonymous_bytes.fetch_add(bytes, Relaxed);
        }
        *self.last_read.lock() = Instant::now();
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut table = self.port.table.lock();
        table.anonymous.remove(self.slot.id);
        table.established.remove(self.slot.id);
        self.port.metrics.open.dec();
    }
}

/// Spawns a task that serves a client, within the CPU share of its user.
pub fn spawn_for_client(admission: Arc<Admission>, work: impl Future<Output = ()> + Send + 'static) {
    // Boxed, because the task would otherwise reserve space for `work` several times.
    let work = Box::pin(work);
    tokio::spawn(async move { admission.run_in_turns(work).await });
}

/// An amount of memory that counts against a connection and its port until this guard is dropped.
pub struct Charge {
    admission: Arc<Admission>,
    bytes: usize,
    used_for: Use,
    /// The memory of anonymous connections has limits of its own, and does not count against the port's.
    is_established: bool,
}

#[derive(Clone, Copy)]
enum Use {
    Unread,
    Output,
    Other,
}

impl Charge {
    fn new(admission: &Arc<Admission>, bytes: usize, used_for: Use) -> Self {
        let is_established = admission.is_established();
        let mut charge = Self { admission: Arc::clone(admission), bytes: 0, used_for, is_established };
        charge.set(bytes);
        charge
    }

    /// Sets the amount, unless it is already higher.
    pub fn raise_to(&mut self, bytes: usize) {
        self.set(bytes.max(self.bytes));
    }

    /// Changes the amount. If the port then exceeds its limit, connections are evicted, possibly including this one.
    pub fn set(&mut self, bytes: usize) {
        let previous_bytes = std::mem::replace(&mut self.bytes, bytes);
        if bytes == previous_bytes || !self.is_established {
            return;
        }
        // Atomic addition wraps, so adding the wrapped difference also subtracts.
        let change = bytes.wrapping_sub(previous_bytes);
        let Admission { port, slot, unread_bytes, .. } = &*self.admission;
        match self.used_for {
            Use::Unread => _ = unread_bytes.fetch_add(change, Relaxed),
            Use::Output => self.admission.record_output(previous_bytes, bytes),
            Use::Other => {}
        }
        slot.bytes.fetch_add(change, Relaxed);
        let total = port.bytes.fetch_add(change, Relaxed).wrapping_add(change);
        if bytes > previous_bytes && total > port.limits.bytes_max {
            port.shed_memory();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
