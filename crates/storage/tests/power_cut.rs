//! Tests power cuts on a real file system during appends and checkpoints. An ext4 image on a loop device is shut down
//! without flushing its journal and is then mounted again. All confirmed data must still exist.
//!
//! Needs root, loop devices and mkfs.ext4. `cargo xtask check cuts` runs it, and
//! `cargo xtask check cuts -- --cuts 200` cuts the power more often.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::cast_possible_truncation,
    reason = "tests fail by panicking"
)]

mod support;

use quorate_fuzz::is_full_run;
use quorate_storage::{Checkpoint, OsDisk, Row, SledStore, Storage, StorageOptions};
use quorate_types::GroupId;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use support::{Rng, block, body, id};

const GROUPS: u64 = 3;
/// Power cuts before a merge, and before a release.
const CUTS: u64 = 4;
const CUTS_FULL: u64 = 20;
/// Number of rows in each checkpoint of the last group. This is more than the store writes in one sled batch.
const ROWS_MANY: u64 = 40_000;
const ROWS_FEW: u64 = 40;
const IMAGE_BYTES: u64 = 512 << 20;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["write", directory, seed] => run(write(directory.into(), seed.parse().unwrap_or(0))),
        ["verify", directory] => run(verify(directory.into())),
        ["--list", ..] => {}
        ["cut", cuts] => run_power_cuts(cuts.parse().unwrap()),
        ["--cuts", cuts] => run_in_mount_namespace(cuts.parse().expect("--cuts takes a number")),
        _ => run_in_mount_namespace(if is_full_run() { CUTS_FULL } else { CUTS }),
    }
    ExitCode::SUCCESS
}

fn run(work: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(work);
}

async fn open(directory: &Path) -> Storage {
    let disk = std::sync::Arc::new(OsDisk::open(directory).unwrap());
    let options =
        StorageOptions { segment_bytes: 4 << 20, cache_bytes: 1 << 20, ..StorageOptions::default() };
    Storage::open(disk, SledStore::at(directory.join("store")), options).await.unwrap()
}

/// Appends and checkpoints until the process is killed. Prints each confirmed operation to standard output.
async fn write(directory: PathBuf, seed: u64) {
    let storage = open(&directory).await;
    let tasks = (0..GROUPS).map(|number| tokio::spawn(write_group(storage.clone(), number, seed)));
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
}

fn rows_of(group: u64) -> u64 {
    if group + 1 == GROUPS { ROWS_MANY } else { ROWS_FEW }
}

async fn write_group(storage: Storage, number: u64, seed: u64) {
    let group = storage.group(GroupId::new(number));
    let mut rng = Rng::new(seed * GROUPS + number);
    let mut dropped_to = group.recovered().await.unwrap().applied.map_or(0, |applied| applied.index);
    loop {
        let first = group.last().map_or(0, |last| last.index + 1);
        let records: Vec<_> = (0..=rng.below(20)).map(|n| block(1, first + n, 100 + rng.len(3000))).collect();
        let last = first + records.len() as u64 - 1;
        let report = move |result: std::io::Result<()>| {
            if result.is_ok() {
                println!("log {number} {last}");
            }
        };
        let Ok(()) = group.append(records, Box::new(report)) else { return };
        if rng.below(6) == 0 {
            let bytes = if rows_of(number) == ROWS_MANY { 20 } else { 2_000 };
            let rows = (0..rows_of(number)).map(|n| {
                let value = [last.to_le_bytes().to_vec(), vec![7; rng.len(bytes)]].concat();
                (n.to_le_bytes().to_vec(), Some(value))
            });
            let rows: Vec<_> = rows.collect();
            // Every hundredth block is never settled.
            let dropped = (dropped_to..last).filter(|index| index % 100 != 0).collect();
            let applied = id(1, last);
            let Ok(()) = group.checkpoint(Checkpoint { applied, meta: vec![1], rows, dropped }).await else {
                return;
            };
            println!("rows {number} {last}");
            dropped_to = last;
        }
        if rng.below(40) == 0 {
            let Ok(recovered) = group.recovered().await else { return };
            let Some(applied) = recovered.applied else { continue };
            let Ok(()) = group.write_snapshot(vec![1], applied, recovered.rows).await else { return };
            let Ok(()) = group.purge(applied).await else { return };
        }
        tokio::task::yield_now().await;
    }
}

/// Checks the stored data against the confirmed operations, which are read from standard input.
async fn verify(directory: PathBuf) {
    let mut confirmed: BTreeMap<(String, u64), u64> = BTreeMap::new();
    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let mut words = line.split(' ');
        if let (Some(what), Some(Ok(group)), Some(Ok(index)), None) = (
            words.next(),
            words.next().map(str::parse::<u64>),
            words.next().map(str::parse::<u64>),
            words.next(),
        ) {
            let newest = confirmed.entry((what.to_owned(), group)).or_default();
            *newest = index.max(*newest);
        }
    }
    let storage = open(&directory).await;
    for number in 0..GROUPS {
        let group = storage.group(GroupId::new(number));
        let log = confirmed.get(&("log".to_owned(), number)).copied();
        let last = group.last().map(|last| last.index);
        assert!(last >= log, "group {number}: {log:?} was confirmed, the log ends at {last:?}");
        let from = group.purged().map_or(0, |purged| purged.index + 1);
        let mut next = from;
        while last.is_some_and(|last| next <= last) {
            for record in group.read(next, u64::MAX, 4 << 20).await.unwrap() {
                assert_eq!(record.id, id(1, next));
                assert_eq!(record.bytes, body(1, next, record.bytes.len()), "group {number} entry {next}");
                next += 1;
            }
        }
        let recovered = group.recovered().await.unwrap();
        let applied = recovered.applied.map(|applied| applied.index);
        let rows = confirmed.get(&("rows".to_owned(), number)).copied();
        assert!(
            applied >= rows,
            "group {number}: checkpoint {rows:?} was confirmed, the store is at {applied:?}"
        );
        let is_current = |row: &Row| row.value.starts_with(&applied.unwrap_or(0).to_le_bytes());
        assert_eq!(recovered.rows.len() as u64, if applied.is_some() { rows_of(number) } else { 0 });
        assert!(
            recovered.rows.iter().all(is_current),
            "group {number}: a checkpoint was only partly applied"
        );
        for index in (0..from).step_by(100) {
            let found = group
                .entry(index)
                .await
                .unwrap()
                .unwrap_or_else(|| panic!("group {number}: block {index} is lost"));
            assert_eq!(found, body(1, index, found.len()), "group {number} block {index}");
        }
    }
    storage.close().await;
}

/// The mounted image. Unmounts on drop, so that a failed test leaves nothing behind.
struct Image {
    directory: tempfile::TempDir,
}

impl Image {
    fn create() -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let image = Self { directory };
        let file = File::create(image.file()).map_err(|error| error.to_string())?;
        file.set_len(IMAGE_BYTES).map_err(|error| error.to_string())?;
        std::fs::create_dir(image.mount_point()).map_err(|error| error.to_string())?;
        command("mkfs.ext4", &["-q", "-F", &image.file().to_string_lossy()])?;
        image.mount()?;
        Ok(image)
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("image")
    }

    fn mount_point(&self) -> PathBuf {
        self.directory.path().join("mount")
    }

    fn data(&self) -> PathBuf {
        self.mount_point().join("data")
    }

    fn mount(&self) -> Result<(), String> {
        command(
            "mount",
            &["-o", "loop", &self.file().to_string_lossy(), &self.mount_point().to_string_lossy()],
        )
    }

    fn unmount(&self) -> Result<(), String> {
        command("umount", &[&self.mount_point().to_string_lossy()])
    }

    /// Simulates a power cut: no further data reaches the disk, including the in-memory journal.
    fn cut_power(&self) -> std::io::Result<()> {
        /// `EXT4_IOC_SHUTDOWN` (include/uapi/linux/ext4.h).
        const SHUTDOWN: rustix::ioctl::Opcode = rustix::ioctl::opcode::read::<u32>(b'X', 125);
        /// `EXT4_GOING_FLAGS_NOLOGFLUSH`.
        const WITHOUT_FLUSHING: u32 = 2;
        let root = File::open(self.mount_point())?;
        #[allow(
            unsafe_code,
            reason = "no safe wrapper of this ioctl exists; it reads one u32 through the pointer"
        )]
        // SAFETY: the opcode takes a pointer to a u32, which `Setter` passes and which lives for the call.
        unsafe {
            rustix::ioctl::ioctl(&root, rustix::ioctl::Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSHING))?;
        }
        Ok(())
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // Unmounting fails if the image is not mounted, which is fine.
        drop(self.unmount());
    }
}

fn command(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program}: {}", stderr.trim())) }
}

/// Runs the power cuts in a private mount namespace. Otherwise any process that creates a mount namespace would copy
/// the mount, and that copy would keep the stopped file system alive.
fn run_in_mount_namespace(cuts: u64) {
    let mut unshare = Command::new("unshare");
    unshare.arg("--mount").arg(std::env::current_exe().unwrap()).args(["cut", &cuts.to_string()]);
    assert!(unshare.status().unwrap().success(), "the power cuts failed");
}

fn run_power_cuts(cuts: u64) {
    let image = Image::create().expect("an ext4 image can be mounted");
    let mut confirms: Vec<String> = Vec::new();
    let mut rng = Rng::new(1);
    for round in 0..cuts {
        // Alternate short and long runs, to cover both a growing directory and reused segments.
        let lines = 10 + rng.below(if round % 2 == 0 { 100 } else { 1500 });
        let pause = Duration::from_millis(rng.below(1_000));
        write_and_cut(&image, round, lines, pause, &mut confirms).expect("the file system can be shut down");
        image.unmount().unwrap();
        image.mount().unwrap();
        check(&image, round, &confirms);
    }
    println!("{cuts} power cuts, {} confirms, no confirmed data is missing", confirms.len());
}

#[expect(clippy::disallowed_methods, reason = "the sleep picks a random moment, it awaits no condition")]
fn write_and_cut(
    image: &Image,
    round: u64,
    lines: u64,
    pause: Duration,
    confirms: &mut Vec<String>,
) -> std::io::Result<()> {
    let mut writer = Command::new(std::env::current_exe()?)
        .args(["write", &image.data().to_string_lossy(), &round.to_string()])
        .stdout(Stdio::piped())
        .spawn()?;
    let output = BufReader::new(writer.stdout.take().unwrap()).lines();
    let mut remaining = lines;
    let mut result = Ok(());
    for line in output {
        // Lines that arrive after the cut also count, because their data was synced before it.
        confirms.extend(line);
        remaining = remaining.saturating_sub(1);
        if remaining == 0 && result.is_ok() {
            remaining = u64::MAX;
            // Add a random delay so that the cut can also hit a large checkpoint, during which nothing is printed.
            std::thread::sleep(pause);
            result = image.cut_power();
            writer.kill()?;
        }
    }
    let _killed = writer.wait()?;
    assert!(remaining > lines, "round {round}: the writer exited before the power cut");
    result
}

fn check(image: &Image, round: u64, confirms: &[String]) {
    let mut verifier = Command::new(std::env::current_exe().unwrap())
        .args(["verify", &image.data().to_string_lossy()])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    verifier.stdin.take().unwrap().write_all(confirms.join("\n").as_bytes()).unwrap();
    assert!(verifier.wait().unwrap().success(), "round {round}: confirmed data is missing");
}
