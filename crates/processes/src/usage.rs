//! Resource usage of a process tree, read from Linux's `/proc`.

use std::io;
use std::ops::{Add, Sub};

/// Resources that a process and its running descendants have used since they started. The CPU time of descendants that
/// have exited is not included.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// CPU time in user and kernel mode.
    pub cpu_seconds: f64,
    /// Current resident set size.
    pub memory_bytes: f64,
    /// Bytes written to storage.
    pub disk_write_bytes: f64,
    /// Bytes passed to `write` and `writev`, for both files and sockets. Linux does not count `send` or `sendmsg`.
    pub syscall_write_bytes: f64,
    /// Bytes returned by `read` and its variants, also from the page cache. Linux does not count `recv`.
    pub syscall_read_bytes: f64,
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds + other.cpu_seconds,
            memory_bytes: self.memory_bytes + other.memory_bytes,
            disk_write_bytes: self.disk_write_bytes + other.disk_write_bytes,
            syscall_write_bytes: self.syscall_write_bytes + other.syscall_write_bytes,
            syscall_read_bytes: self.syscall_read_bytes + other.syscall_read_bytes,
        }
    }
}

/// Computes the usage since `earlier`. Memory is a gauge, so the result keeps the current value.
impl Sub for Usage {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - earlier.cpu_seconds,
            memory_bytes: self.memory_bytes,
            disk_write_bytes: self.disk_write_bytes - earlier.disk_write_bytes,
            syscall_write_bytes: self.syscall_write_bytes - earlier.syscall_write_bytes,
            syscall_read_bytes: self.syscall_read_bytes - earlier.syscall_read_bytes,
        }
    }
}

/// Returns the total usage of a process and all its descendants.
///
/// # Errors
/// If the process does not exist, or `/proc` does not have the Linux format.
#[cfg(target_os = "linux")]
pub fn usage(pid: u32) -> io::Result<Usage> {
    let all = procfs::process::all_processes().map_err(io::Error::other)?;
    let stats = Vec::from_iter(all.filter_map(|process| process.ok()?.stat().ok()));

    let mut unvisited = vec![pid.cast_signed()];
    let mut sum = process_usage(pid.cast_signed()).map_err(io::Error::other)?;
    while let Some(parent) = unvisited.pop() {
        for child in stats.iter().filter(|stat| stat.ppid == parent) {
            // A child that has just exited counts as zero.
            sum = sum + process_usage(child.pid).unwrap_or_default();
            unvisited.push(child.pid);
        }
    }
    Ok(sum)
}

/// Only Linux has `/proc`.
#[cfg(not(target_os = "linux"))]
pub fn usage(_: u32) -> io::Result<Usage> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
fn process_usage(pid: i32) -> procfs::ProcResult<Usage> {
    let process = procfs::process::Process::new(pid)?;
    let stat = process.stat()?;
    // Only root can read the I/O counters of another user's process. Unreadable counters count as zero.
    let io = process.io().ok();

    Ok(Usage {
        cpu_seconds: (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64,
        memory_bytes: (stat.rss * procfs::page_size()) as f64,
        disk_write_bytes: io.map_or(0.0, |io| io.write_bytes as f64),
        syscall_write_bytes: io.map_or(0.0, |io| io.wchar as f64),
        syscall_read_bytes: io.map_or(0.0, |io| io.rchar as f64),
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[test]
    fn this_process_uses_memory() {
        assert!(super::usage(std::process::id()).unwrap().memory_bytes > 0.0);
    }
}
