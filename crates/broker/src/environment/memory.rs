//! Reads the memory use and memory limit of this process on Linux. On other systems both are unknown, so memory never
//! counts as high.

use parking_lot::Mutex;
use quorate_types::{Memory, MemoryUse};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// The mount point of the control groups.
const CGROUPS: &str = "/sys/fs/cgroup";
/// How often the limit is read again. A container's limit can change, but too rarely to read the files of all parent
/// control groups every second.
const LIMIT_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The buffer size for `/proc` files. They report a size of 0, so a preallocated buffer is needed to read one in a
/// single call.
const FILE_BYTES: usize = 4_096;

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
            && let Some(bytes) = lowest_limit()
        {
            *cached = Some((Instant::now(), bytes));
        }
        cached.map_or(0, |(_, bytes)| bytes)
    }
}

impl Memory for SystemMemory {
    fn read(&self) -> MemoryUse {
        MemoryUse {
            used_bytes: read_proc_field("/proc/self/status", "VmRSS:").unwrap_or(0),
            limit_bytes: self.limit_bytes(),
        }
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

/// Returns the lowest of the host's memory and the limits of this process's control groups. Returns `None` if the files
/// cannot be read, because the open file limit is reached or the system is not Linux.
fn lowest_limit() -> Option<u64> {
    let host_bytes = read_proc_field("/proc/meminfo", "MemTotal:")?;
    let groups = match fs::read_to_string("/proc/self/cgroup") {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return None,
        groups => groups.unwrap_or_default(),
    };
    let limits =
        limit_files(&groups).into_iter().filter_map(|file| parse_limit(&fs::read_to_string(file).ok()?));
    limits.chain([host_bytes]).min()
}

fn read_proc_field(file: &str, name: &str) -> Option<u64> {
    let mut text = String::with_capacity(FILE_BYTES);
    File::open(file).ok()?.read_to_string(&mut text).ok()?;
    parse_kb_field(&text, name)
}

/// Parses a line like `VmRSS:     1234 kB` and returns the value in bytes.
fn parse_kb_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the files that may hold a memory limit for this process: the files of its control group and of all
/// ancestors. `groups` is the content of `/proc/self/cgroup`. In a container, the process's control group appears as
/// the root.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, file) = match controllers {
            "" => (PathBuf::from(CGROUPS), "memory.max"),
            named if named.split(',').any(|c| c == "memory") => {
                (Path::new(CGROUPS).join("memory"), "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let cgroup_paths = Path::new(path.trim_start_matches('/')).ancestors();
        files.extend(cgroup_paths.map(|part| root.join(part).join(file)));
    }
    files
}

/// Parses a limit in bytes. Returns `None` for "unlimited", which cgroup v1 expresses as a huge number.
fn parse_limit(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|bytes| (1..=1 << 60).contains(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_valid_kilobyte_fields() {
        let status = "Name:\tquorate\nVmRSS:\t   10 kB\nVmSize: 99 kB\n";
        assert_eq!(parse_kb_field(status, "VmRSS:"), Some(10_240));
        assert_eq!(parse_kb_field(status, "VmSwap:"), None);
        assert_eq!(parse_kb_field("VmRSS: many kB", "VmRSS:"), None);
    }

    #[test]
    fn limits_of_ancestor_cgroups_apply() {
        let files = |text: &str| -> Vec<String> {
            limit_files(text).into_iter().map(|file| file.display().to_string()).collect()
        };
        let second =
            ["/sys/fs/cgroup/a/b/memory.max", "/sys/fs/cgroup/a/memory.max", "/sys/fs/cgroup/memory.max"];
        assert_eq!(files("0::/a/b\n"), second);
        let first =
            ["/sys/fs/cgroup/memory/x/memory.limit_in_bytes", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
        assert_eq!(files("5:cpu,cpuacct:/x\n4:memory:/x\n"), first);
        assert_eq!(
            (parse_limit("1073741824\n"), parse_limit("max\n"), parse_limit("9223372036854771712")),
            (Some(1 << 30), None, None)
        );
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
