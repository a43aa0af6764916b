//! One process of the floor, a minimal replicated log. Uses threads and blocking calls for the lowest overhead.
//!
//! A *frame* is one length-prefixed message from a client. The leader combines all waiting frames into a *chunk*, which
//! is the unit of replication and syncing. Chunks are numbered from 1.

use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

/// The size of the log file, which is overwritten cyclically so that the disk does not fill up. The file is filled with
/// zeros first, because a log that recycles its files also overwrites existing blocks.
pub(crate) const FLOOR_FILE_BYTES: u64 = 256 << 20;
/// The size of a connection's read buffer. The leader disconnects a client that sends a larger frame.
const READ_BYTES: usize = 1 << 20;
/// The maximum size of one write to the leader's file.
const WRITE_BYTES_MAX: usize = 8 << 20;
/// The size of the length prefix of frames and chunks.
const LEN_BYTES: usize = 4;

/// The configuration of one floor process.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FloorConfig {
    /// The address to listen on.
    #[arg(long)]
    pub(crate) listen: SocketAddr,
    /// The addresses of the two followers if this process is the leader. Empty for a follower.
    #[arg(long, value_delimiter = ',')]
    pub(crate) followers: Vec<SocketAddr>,
    /// The path of the log file.
    #[arg(long)]
    pub(crate) file: PathBuf,
    /// Whether the file grows instead of being overwritten. A growing file is not filled with zeros first.
    #[arg(long)]
    pub(crate) keep: bool,
}

/// Runs a floor process until it fails or is killed.
///
/// # Errors
/// Returns any I/O error of the log file or the network.
pub(crate) fn serve_floor(config: &FloorConfig) -> io::Result<()> {
    let log = Log::create(config)?;
    let listener = TcpListener::bind(config.listen)?;
    if config.followers.is_empty() {
        return run_follower(&listener, log);
    }
    run_leader(&listener, &config.followers, log)
}

struct Log {
    file: File,
    end: u64,
    /// The file offset at which writing wraps around to the start.
    wrap_offset: u64,
}

impl Log {
    fn create(config: &FloorConfig) -> io::Result<Self> {
        let file = File::create(&config.file)?;
        if config.keep {
            return Ok(Self { file, end: 0, wrap_offset: u64::MAX });
        }
        let zeros = vec![0; READ_BYTES];
        for offset in (0..FLOOR_FILE_BYTES).step_by(READ_BYTES) {
            file.write_all_at(&zeros, offset)?;
        }
        file.sync_all()?;
        Ok(Self { file, end: 0, wrap_offset: FLOOR_FILE_BYTES })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.end + bytes.len() as u64 > self.wrap_offset {
            self.end = 0;
        }
        self.file.write_all_at(bytes, self.end)?;
        self.end += bytes.len() as u64;
        self.file.sync_data()
    }
}

/// Runs a follower: appends and syncs each chunk, then replies with the number of chunks so far.
fn run_follower(listener: &TcpListener, mut log: Log) -> io::Result<()> {
    let (leader, _) = listener.accept()?;
    leader.set_nodelay(true)?;
    let (mut input, mut output) = (BufReader::with_capacity(READ_BYTES, leader.try_clone()?), leader);
    let (mut chunk, mut count) = (Vec::new(), 0_u64);
    loop {
        let mut len = [0; LEN_BYTES];
        input.read_exact(&mut len)?;
        chunk.resize(u32::from_le_bytes(len) as usize, 0);
        input.read_exact(&mut chunk)?;
        log.append(&chunk)?;
        count += 1;
        output.write_all(&count.to_le_bytes())?;
    }
}

/// Frames that have been received but not yet written.
#[derive(Default)]
struct Inbox {
    bytes: Vec<u8>,
    /// The number of messages in `bytes`, by connection number.
    messages: BTreeMap<usize, u64>,
}

/// The leader's view of which chunks are synced and confirmed.
#[derive(Default)]
struct ReplicationState {
    /// The number of chunks that the leader has synced.
    leader_synced: u64,
    /// The number of chunks that the fastest follower has synced.
    follower_synced: u64,
    /// For each unconfirmed chunk, the number of its messages by connection number.
    chunks: BTreeMap<u64, BTreeMap<usize, u64>>,
    /// Each client's connection and its total of confirmed messages, by connection number.
    clients: BTreeMap<usize, (TcpStream, u64)>,
}

#[derive(Default)]
struct Shared {
    inbox: Mutex<Inbox>,
    inbox_not_empty: Condvar,
    progress: Mutex<ReplicationState>,
}

fn run_leader(listener: &TcpListener, followers: &[SocketAddr], log: Log) -> io::Result<()> {
    let shared = Arc::new(Shared::default());
    let mut links = Vec::new();
    for address in followers {
        let link = TcpStream::connect(address)?;
        link.set_nodelay(true)?;
        let (link_reader, shared) = (link.try_clone()?, Arc::clone(&shared));
        thread::spawn(move || read_follower_acks(link_reader, &shared));
        links.push(link);
    }
    let committer = Arc::clone(&shared);
    thread::spawn(move || run_group_commit(log, links, &committer));
    for (number, client) in listener.incoming().enumerate() {
        let client = client?;
        client.set_nodelay(true)?;
        shared.progress.lock().clients.insert(number, (client.try_clone()?, 0));
        let shared = Arc::clone(&shared);
        thread::spawn(move || read_client_frames(client, number, &shared));
    }
    Ok(())
}

/// Moves complete frames from a client connection to the inbox until the client disconnects.
fn read_client_frames(mut client: TcpStream, number: usize, shared: &Shared) -> io::Result<()> {
    let (mut buffer, mut filled_bytes) = (vec![0; READ_BYTES], 0);
    loop {
        let read = client.read(buffer.get_mut(filled_bytes..).unwrap_or_default())?;
        if read == 0 {
            shared.progress.lock().clients.remove(&number);
            return Ok(());
        }
        filled_bytes += read;
        let (mut complete_bytes, mut messages) = (0, 0);
        while let Some((len, _)) =
            buffer.get(complete_bytes..filled_bytes).and_then(|rest| rest.split_first_chunk())
        {
            let end = complete_bytes + LEN_BYTES + u32::from_le_bytes(*len) as usize;
            if end > filled_bytes {
                break;
            }
            (complete_bytes, messages) = (end, messages + 1);
        }
        if messages == 0 {
            continue;
        }
        let mut inbox = shared.inbox.lock();
        inbox.bytes.extend_from_slice(buffer.get(..complete_bytes).unwrap_or_default());
        *inbox.messages.entry(number).or_default() += messages;
        drop(inbox);
        shared.inbox_not_empty.notify_one();
        buffer.copy_within(complete_bytes..filled_bytes, 0);
        filled_bytes -= complete_bytes;
    }
}

/// The leader's group commit loop: takes all waiting frames, sends them to the followers, then writes and syncs them.
fn run_group_commit(mut log: Log, mut links: Vec<TcpStream>, shared: &Shared) -> io::Result<()> {
    for number in 1.. {
        let mut inbox = shared.inbox.lock();
        shared.inbox_not_empty.wait_while(&mut inbox, |inbox| inbox.bytes.is_empty());
        let chunk = std::mem::take(&mut *inbox);
        drop(inbox);
        shared.progress.lock().chunks.insert(number, chunk.messages);
        for link in &mut links {
            link.write_all(&u32::try_from(chunk.bytes.len()).unwrap_or(u32::MAX).to_le_bytes())?;
            link.write_all(&chunk.bytes)?;
        }
        for part in chunk.bytes.chunks(WRITE_BYTES_MAX) {
            log.append(part)?;
        }
        let mut progress = shared.progress.lock();
        progress.leader_synced = number;
        progress.send_confirms();
    }
    Ok(())
}

fn read_follower_acks(mut link_reader: TcpStream, shared: &Shared) -> io::Result<()> {
    loop {
        let mut count = [0; 8];
        link_reader.read_exact(&mut count)?;
        let mut progress = shared.progress.lock();
        progress.follower_synced = progress.follower_synced.max(u64::from_le_bytes(count));
        progress.send_confirms();
    }
}

impl ReplicationState {
    /// Sends each client the number of its messages that the leader and at least one follower have synced.
    fn send_confirms(&mut self) {
        let committed = self.leader_synced.min(self.follower_synced);
        let mut newly_confirmed = BTreeMap::new();
        while let Some(chunk) = self.chunks.first_entry().filter(|chunk| *chunk.key() <= committed) {
            for (client, messages) in chunk.remove() {
                *newly_confirmed.entry(client).or_insert(0) += messages;
            }
        }
        for (number, messages) in newly_confirmed {
            let Some((client, count)) = self.clients.get_mut(&number) else { continue };
            *count += messages;
            // The client may have disconnected.
            let _ = client.write_all(&count.to_le_bytes());
        }
    }
}
