//! Resource usage of a process tree, read from Linux's `/proc`.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::{Add, Sub};

/// The unit of CPU time in `/proc/PID/stat`, on every Linux since 2.6 (`USER_HZ`, proc(5)).
const TICKS_PER_SECOND: f64 = 100.0;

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
pub fn usage(pid: u32) -> io::Result<Usage> {
    let parents = parents()?;
    let mut sum = process_usage(pid)?;
    let mut unvisited = VecDeque::from([pid]);
    while let Some(parent) = unvisited.pop_front() {
        for (&child, _) in parents.iter().filter(|(_, ppid)| **ppid == parent) {
            // A child that has just exited counts as zero.
            sum = sum + process_usage(child).unwrap_or_default();
            unvisited.push_back(child);
        }
    }
    Ok(sum)
}

/// Maps the id of every process on this host to the id of its parent.
fn parents() -> io::Result<BTreeMap<u32, u32>> {
    let mut parents = BTreeMap::new();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        let Ok(stat) = read(pid, "stat") else { continue };
        if let Some(parent) = fields(&stat).and_then(|mut fields| fields.nth(1)?.parse().ok()) {
            parents.insert(pid, parent);
        }
    }
    Ok(parents)
}

fn process_usage(pid: u32) -> io::Result<Usage> {
    let bad_format =
        || io::Error::new(io::ErrorKind::InvalidData, format!("/proc/{pid} has an unexpected format"));
    // Only root can read the I/O counters of another user's process. Unreadable counters count as zero.
    let io = read(pid, "io").unwrap_or_default();
    parse(&read(pid, "stat")?, &read(pid, "status")?, &io).ok_or_else(bad_format)
}

fn read(pid: u32, name: &str) -> io::Result<String> {
    std::fs::read_to_string(format!("/proc/{pid}/{name}"))
}

/// Returns the fields of `stat` after the program name (state, parent, …). The name may contain spaces and `)`.
fn fields(stat: &str) -> Option<impl Iterator<Item = &str>> {
    Some(stat.rsplit_once(')')?.1.split_ascii_whitespace())
}

fn parse(stat: &str, status: &str, io: &str) -> Option<Usage> {
    // utime and stime.
    let mut ticks = fields(stat)?.skip(11);
    let mut ticks = || ticks.next()?.parse::<f64>().ok();
    let cpu_seconds = (ticks()? + ticks()?) / TICKS_PER_SECOND;
    let number = |text: &str, name: &str| {
        let line = text.lines().find_map(|l| l.strip_prefix(name))?;
        line.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    // An exiting process has no `VmRSS` line.
    let memory_bytes = number(status, "VmRSS:").unwrap_or(0.0) * 1024.0;
    let disk_write_bytes = number(io, "write_bytes:").unwrap_or(0.0);
    let syscall_write_bytes = number(io, "wchar:").unwrap_or(0.0);
    let syscall_read_bytes = number(io, "rchar:").unwrap_or(0.0);
    Some(Usage { cpu_seconds, memory_bytes, disk_write_bytes, syscall_write_bytes, syscall_read_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_when_the_name_has_spaces() {
        let stat = "12 (a (b) c) S 1 12 12 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 9 0 1 2 3";
        let status = "Name:\tx\nVmRSS:\t    2000 kB\n";
        let io = "rchar: 1\nwchar: 9\nwrite_bytes: 4096\ncancelled_write_bytes: 5\n";
        let usage = Usage {
            cpu_seconds: 3.0,
            memory_bytes: 2_048_000.0,
            disk_write_bytes: 4096.0,
            syscall_write_bytes: 9.0,
            syscall_read_bytes: 1.0,
        };
        assert_eq!(parse(stat, status, io), Some(usage));
        assert_eq!(parse("nonsense", status, io), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_uses_memory() {
        assert!(usage(std::process::id()).unwrap().memory_bytes > 0.0);
    }
}
