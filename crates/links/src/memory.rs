//! Bounds the memory of the messages that links hold.
//!
//! A link may always hold one message, so that blocked links cannot stop the others.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// A link chooses its prefetch so that it holds about this much. It keeps several batches in flight.
const LINK_BYTES_TARGET: usize = 8 << 20;
/// A link stops reading at this size, which it reaches only if its messages suddenly become larger.
const LINK_BYTES_MAX: usize = 32 << 20;

/// The messages that all links of a node hold.
pub(crate) struct NodeMemory {
    bytes_max: usize,
    bytes: AtomicUsize,
    links: AtomicUsize,
}

/// The messages that one link holds.
pub(crate) struct LinkMemory {
    node: Arc<NodeMemory>,
    bytes: AtomicUsize,
}

/// Counts a message until it is dropped.
pub(crate) struct Charge {
    link: Arc<LinkMemory>,
    bytes: usize,
}

impl NodeMemory {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, bytes: AtomicUsize::new(0), links: AtomicUsize::new(0) })
    }
}

impl LinkMemory {
    pub(crate) fn new(node: &Arc<NodeMemory>) -> Arc<Self> {
        node.links.fetch_add(1, Relaxed);
        Arc::new(Self { node: Arc::clone(node), bytes: AtomicUsize::new(0) })
    }

    /// Whether the link may take another message.
    pub(crate) fn has_room(&self) -> bool {
        let bytes = self.bytes.load(Relaxed);
        bytes == 0 || (bytes < LINK_BYTES_MAX && self.node.bytes.load(Relaxed) < self.node.bytes_max)
    }

    /// The number of bytes that the link should hold at most.
    pub(crate) fn share(&self) -> usize {
        LINK_BYTES_TARGET.min(self.node.bytes_max / self.node.links.load(Relaxed).max(1))
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Relaxed);
        self.node.bytes.fetch_add(bytes, Relaxed);
        Charge { link: Arc::clone(self), bytes }
    }
}

impl Drop for LinkMemory {
    fn drop(&mut self) {
        self.node.links.fetch_sub(1, Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.link.bytes.fetch_sub(self.bytes, Relaxed);
        self.link.node.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_that_fills_the_node_leaves_the_others_one_message() {
        let node = NodeMemory::new(100);
        let blocked = LinkMemory::new(&node);
        let other = LinkMemory::new(&node);

        let held = blocked.charge(100);
        assert!(other.has_room() && !blocked.has_room());
        let _first = other.charge(1);
        assert!(!other.has_room());

        drop(held);
        assert!(other.has_room());
    }
}
