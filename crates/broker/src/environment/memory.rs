//! Reads the memory use and memory limit of this process on Linux. On other systems both are unknown, so memory never
//! counts as high.

use parking_lot::Mutex;
use quorate_types::{Memory, MemoryUse};
use std::time::Duration;
use tokio::time::Instant;

/// How often the limit is read again. A container's limit can change, but too rarely to read the files of all parent
/// control groups every second.
const LIMIT_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Reads `/proc` and the control group.
#[derive(Debug, Default)]
pub(super) struct SystemMemory {
    /// The cached limit in bytes, and when it was read.
    limit: Mutex<Option<(Instant, u64)>>,
}

impl SystemMemory {
    /// Also configures the allocator of the process.
    pub(super) fn new() -> Self {
        limit_unused_memory();
        Self::default()
    }

    fn limit_bytes(&self) -> u64 {
        let mut cached = self.limit.lock();
        if cached.is_none_or(|(read_at, _)| read_at.elapsed() >= LIMIT_REFRESH_INTERVAL)
            && let Some(bytes) = system::lowest_limit()
        {
            *cached = Some((Instant::now(), bytes));
        }
        cached.map_or(0, |(_, bytes)| bytes)
    }
}

impl Memory for SystemMemory {
    fn read(&self) -> MemoryUse {
        MemoryUse { used_bytes: system::resident_bytes().unwrap_or(0), limit_bytes: self.limit_bytes() }
    }

    fn release_unused(&self) {
        drop(tokio::task::spawn_blocking(trim));
    }
}

/// Returns freed memory to the OS. With many threads, glibc keeps hundreds of megabytes of it, and releases free pages
/// in the middle of the heap only on request (`malloc_trim(3)`).
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "malloc_trim is a function of the C library")]
fn trim() {
    // SAFETY: `malloc_trim` takes no pointer, and any thread may call it at any time.
    unsafe { libc::malloc_trim(0) };
}

/// Limits the freed memory that [`trim`] cannot reach: the end of each *arena*, the heap that some threads share. By default, glibc
/// has eight arenas for each core, and each keeps up to 64 MiB once a large buffer was freed (`mallopt(3)`).
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "mallopt is a function of the C library")]
fn limit_unused_memory() {
    /// Twice the size of a full log entry, so that the buffers of ordinary traffic are reused.
    const HEAP_ALLOCATION_BYTES_MAX: i32 = 8 << 20;

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let settings = [
        (libc::M_ARENA_MAX, i32::try_from(2 * cores).unwrap_or(i32::MAX)),
        (libc::M_MMAP_THRESHOLD, HEAP_ALLOCATION_BYTES_MAX),
        (libc::M_TRIM_THRESHOLD, 2 * HEAP_ALLOCATION_BYTES_MAX),
    ];

    for (parameter, value) in settings {
        // SAFETY: `mallopt` takes no pointer, and locks the allocator while it changes the setting.
        unsafe { libc::mallopt(parameter, value) };
    }
}

#[cfg(not(target_env = "gnu"))]
fn limit_unused_memory() {}

/// Does nothing: other allocators release memory without being asked.
#[cfg(not(target_env = "gnu"))]
fn trim() {}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn resident_bytes() -> Option<u64> {
        None
    }

    pub(super) fn lowest_limit() -> Option<u64> {
        None
    }
}

#[cfg(target_os = "linux")]
mod system {
    use procfs::ProcError;
    use procfs::process::Process;
    use std::path::{Path, PathBuf};

    pub(super) fn resident_bytes() -> Option<u64> {
        Some(Process::myself().ok()?.statm().ok()?.resident * procfs::page_size())
    }

    /// The lowest of the host's memory and the limits of this process's cgroups. cgroup v1 has a huge number for "unlimited".
    pub(super) fn lowest_limit() -> Option<u64> {
        let groups = match Process::myself().ok()?.cgroups() {
            Err(ProcError::NotFound(_)) => Vec::new(),
            groups => groups.ok()?.0,
        };
        let files = groups.iter().flat_map(|group| limit_files(&group.controllers, &group.pathname));
        let limits = files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());

        let host = rustix::system::sysinfo();
        limits.chain([host.totalram * u64::from(host.mem_unit)]).filter(|bytes| *bytes > 0).min()
    }

    /// The limits of a cgroup's ancestors apply too. A cgroup of version 2 names no controller.
    pub(super) fn limit_files(controllers: &[String], path: &str) -> Vec<PathBuf> {
        let (root, file) = match controllers {
            [] => ("/sys/fs/cgroup", "memory.max"),
            named if named.iter().any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return Vec::new(),
        };

        Path::new(path.trim_start_matches('/'))
            .ancestors()
            .map(|part| Path::new(root).join(part).join(file))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn limits_of_ancestor_cgroups_apply() {
        use std::path::Path;

        let second =
            ["/sys/fs/cgroup/a/b/memory.max", "/sys/fs/cgroup/a/memory.max", "/sys/fs/cgroup/memory.max"];
        assert_eq!(system::limit_files(&[], "/a/b"), second.map(Path::new));

        let first =
            ["/sys/fs/cgroup/memory/x/memory.limit_in_bytes", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
        assert_eq!(system::limit_files(&["memory".to_owned()], "/x"), first.map(Path::new));
        assert!(system::limit_files(&["cpu".to_owned()], "/x").is_empty());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn memory_use_is_positive_and_below_the_limit() {
        let MemoryUse { used_bytes, limit_bytes } = SystemMemory::default().read();
        assert!(used_bytes > 100 << 10 && used_bytes < limit_bytes, "{used_bytes} of {limit_bytes}");
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn trim_releases_freed_memory_inside_the_heap() {
        let used = || SystemMemory::default().read().used_bytes;
        let boxes: Vec<Box<[u8]>> = (0..32_768).map(|_| vec![1; 2_048].into()).collect();
        let _used = vec![1_u8; 2_048];
        drop(boxes);
        let before = used();
        trim();
        let after = used();
        assert!(after + (32 << 20) < before, "{before} bytes before, {after} after");
    }
}
