//! The requests with which [`crate::repair`] fetches an entry or a snapshot from another node, and the handler that
//! answers a request for an entry.

use super::client::stub;
use super::peers::Peers;
use bytes::Bytes;
use quorate_storage::{DamagedEntry, FoundEntry, Storage, StorageError};
use quorate_types::{GroupId, LogId, Voter};
use quorate_wire::Traffic;
use quorate_wire::peer::find_entry_response::Result as Found;
use quorate_wire::peer::{FindEntryRequest, FindEntryResponse, Frame};
use tokio::time::timeout;
use tonic::Status;

/// Asks a peer for its copy of an entry that is damaged on this node.
///
/// # Errors
/// When the peer does not answer in time, or refuses.
pub(crate) async fn request_entry(
    peers: &Peers,
    voter: Voter,
    entry: &DamagedEntry,
) -> Result<FoundEntry, Status> {
    let mut stub = stub(peers.channel(voter.node, Traffic::Bulk));
    let request = FindEntryRequest {
        link: Some(peers.link(voter)),
        group: entry.group.get(),
        term: entry.id.term,
        index: entry.id.index,
        crc: entry.crc,
    };
    let call = timeout(peers.options.request_timeout, stub.find_entry(request));
    let answer = call.await.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner();
    match answer.result() {
        Found::Intact => Ok(FoundEntry::Intact(answer.data)),
        Found::Damaged => Ok(FoundEntry::Damaged),
        Found::Purged => Ok(FoundEntry::Purged),
        Found::Absent => Ok(FoundEntry::Absent),
        Found::Unspecified => Err(Status::internal("the response has no result")),
    }
}

/// Asks a peer to send a snapshot of a group. Returns when it is installed here.
///
/// # Errors
/// When the peer does not run the group or does not list this node as a member, or the transfer fails.
pub(crate) async fn request_snapshot(peers: &Peers, voter: Voter, group: GroupId) -> Result<(), Status> {
    let mut stub = stub(peers.channel(voter.node, Traffic::Bulk));
    let frame = Frame { link: Some(peers.link(voter)), group: group.get(), data: Bytes::new() };
    let sent = timeout(peers.options.transfer_timeout, stub.send_snapshot(frame)).await;
    sent.map_err(|_| Status::deadline_exceeded("the transfer took too long"))?.map(drop)
}

/// Handles a peer's request for an entry.
pub(super) async fn find_entry(
    storage: &Storage,
    request: &FindEntryRequest,
) -> Result<FindEntryResponse, StorageError> {
    let entry = DamagedEntry {
        group: GroupId::new(request.group),
        id: LogId { term: request.term, index: request.index },
        crc: request.crc,
        len: 0,
    };
    let (result, data) = match storage.find(&entry).await? {
        FoundEntry::Intact(bytes) => (Found::Intact, bytes),
        FoundEntry::Damaged => (Found::Damaged, Bytes::new()),
        FoundEntry::Purged => (Found::Purged, Bytes::new()),
        FoundEntry::Absent => (Found::Absent, Bytes::new()),
    };
    Ok(FindEntryResponse { result: result.into(), data })
}
