//! The production row store: a thread that runs the calls to a sled database, and the opener of that database.

mod database;

use super::{Change, OpenStore, Pair, Store, StoreError, StoreFuture, broken, check_sizes};
use database::Database;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::oneshot;

/// Queued batches are merged until they have this many rows.
const MERGED_ROWS: usize = 4_096;

type ReplySender<T> = oneshot::Sender<Result<T, StoreError>>;

enum Job {
    Get(Vec<u8>, ReplySender<Option<Vec<u8>>>),
    Scan { from: Vec<u8>, to: Vec<u8>, bytes_max: usize, reply: ReplySender<Vec<Pair>> },
    Apply(Vec<Change>, ReplySender<()>),
    Close(ReplySender<()>),
}

/// A [`Store`] backed by sled. It runs on its own thread, which merges queued batches.
pub struct SledStore {
    jobs: Sender<Job>,
}

impl SledStore {
    /// Returns the opener of a store in `path`, a directory that is used for nothing else.
    pub fn at(path: impl Into<PathBuf>) -> Arc<dyn OpenStore> {
        Arc::new(Opener { path: path.into() })
    }

    fn call<T: Send + 'static>(&self, job: impl FnOnce(ReplySender<T>) -> Job) -> StoreFuture<T> {
        let (reply, receiver) = oneshot::channel();
        // If the store's thread has exited, this drops the job and with it `reply`.
        drop(self.jobs.send(job(reply)));
        Box::pin(async move { receiver.await.unwrap_or(Err(StoreError::Closed)) })
    }
}

impl Store for SledStore {
    fn get(&self, key: Vec<u8>) -> StoreFuture<Option<Vec<u8>>> {
        self.call(|reply| Job::Get(key, reply))
    }

    fn scan(&self, from: Vec<u8>, to: Vec<u8>, bytes_max: usize) -> StoreFuture<Vec<Pair>> {
        self.call(|reply| Job::Scan { from, to, bytes_max, reply })
    }

    fn apply(&self, changes: Vec<Change>) -> StoreFuture<()> {
        match check_sizes(&changes) {
            Ok(()) => self.call(|reply| Job::Apply(changes, reply)),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn close(&self) -> StoreFuture<()> {
        self.call(Job::Close)
    }
}

struct Opener {
    path: PathBuf,
}

/// Runs `call` on a new thread, because it blocks: opening a store may read gigabytes. The future resolves when `call`
/// replies, and the thread may continue after that.
fn run_on_new_thread<T: Send + 'static>(
    call: impl FnOnce(ReplySender<T>) + Send + 'static,
) -> StoreFuture<T> {
    let (reply, receiver) = oneshot::channel();
    let started = std::thread::Builder::new().name("quorate-store".to_owned()).spawn(move || call(reply));
    Box::pin(async move {
        started.map_err(broken)?;
        receiver.await.unwrap_or(Err(StoreError::Closed))
    })
}

impl OpenStore for Opener {
    fn open(&self) -> StoreFuture<Arc<dyn Store>> {
        let path = self.path.clone();
        run_on_new_thread(move |reply| {
            let (jobs, job_queue) = mpsc::channel();
            // The caller may have dropped the future, in which case the database or the error is discarded.
            let database = match Database::open(&path) {
                Ok(database) => database,
                Err(error) => return drop(reply.send(Err(error))),
            };
            if reply.send(Ok(Arc::new(SledStore { jobs }) as Arc<dyn Store>)).is_ok() {
                serve(database, &job_queue);
            }
        })
    }

    fn set_aside(&self) -> StoreFuture<()> {
        self.with_path(move_aside)
    }

    fn count_aside(&self) -> StoreFuture<usize> {
        self.with_path(|path| Ok(list_aside(path)?.len()))
    }

    fn remove_aside(&self) -> StoreFuture<()> {
        self.with_path(|path| list_aside(path)?.iter().try_for_each(fs::remove_dir_all))
    }
}

impl Opener {
    /// Runs a blocking file system operation on the store's path.
    fn with_path<T: Send + 'static>(&self, call: fn(&Path) -> io::Result<T>) -> StoreFuture<T> {
        let path = self.path.clone();
        run_on_new_thread(move |reply| drop(reply.send(call(&path).map_err(broken))))
    }
}

/// Returns the name prefix of the stores that were moved aside from `path`.
fn aside_prefix(path: &Path) -> String {
    format!("{}.aside-", path.file_name().unwrap_or_default().to_string_lossy())
}

/// Lists the stores that were moved aside from `path`.
fn list_aside(path: &Path) -> io::Result<Vec<PathBuf>> {
    let (Some(parent), prefix) = (path.parent(), aside_prefix(path)) else { return Ok(Vec::new()) };
    list_matching(parent, |name| name.starts_with(&prefix))
}

/// Lists the files and directories in `dir` whose names satisfy `is_match`.
fn list_matching(dir: &Path, is_match: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if is_match(&entry.file_name().to_string_lossy()) {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

fn move_aside(path: &Path) -> io::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    let (stores, prefix) = (list_aside(path)?, aside_prefix(path));
    let mut names = (1_u64..).map(|number| path.with_file_name(format!("{prefix}{number}")));
    if let Some(unused_name) = names.find(|name| !stores.contains(name)) {
        fs::rename(path, unused_name)?;
    }
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Runs jobs until the store is closed or its last handle is dropped. Queued batches are merged up to [`MERGED_ROWS`],
/// because every `apply_batch` takes a process-wide lock and costs two writes.
fn serve(mut database: Database, jobs: &Receiver<Job>) {
    let mut postponed = None;
    while let Some(job) = postponed.take().or_else(|| jobs.recv().ok()) {
        match job {
            Job::Get(key, reply) => drop(reply.send(database.run_guarded(|database| database.get(&key)))),
            Job::Scan { from, to, bytes_max, reply } => {
                drop(reply.send(database.run_guarded(|database| database.scan(&from, &to, bytes_max))));
            }
            Job::Close(reply) => {
                drop(database);
                drop(reply.send(Ok(())));
                return;
            }
            Job::Apply(mut changes, reply) => {
                let mut replies = vec![reply];
                while changes.len() < MERGED_ROWS && postponed.is_none() {
                    match jobs.try_recv() {
                        Ok(Job::Apply(more, reply)) => {
                            changes.extend(more);
                            replies.push(reply);
                        }
                        Ok(other) => postponed = Some(other),
                        Err(_) => break,
                    }
                }
                let result = database.run_guarded(|database| database.apply(changes));
                for reply in replies {
                    drop(reply.send(result.as_ref().copied().map_err(broken)));
                }
            }
        }
    }
}

/// Replaces every page of the rows in the closed store at `path`.
#[cfg(test)]
pub(crate) fn overwrite_pages(path: &Path, page: &[u8]) {
    Database::open(path).unwrap().overwrite_pages(page);
}
