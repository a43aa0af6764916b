//! The limit on open files, and each port's share of it. Connections count as open files. If they used up the limit,
//! the log could not open a file, and the node would stop.

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;

/// The client, peer and HTTP ports may each use one share of the limit, and the dashboard counts as part of the client
/// port. The fourth share is for the log, the store and outgoing connections.
const SHARES: u64 = 4;

/// macOS reports an unlimited maximum, but grants no more than this (`OPEN_MAX`).
const MACOS_OPEN_MAX: u64 = 10_240;

/// The directory that lists the open files of this process.
const DESCRIPTORS: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

/// The number of files and sockets that a process has open, and its limit. Each is 0 if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenFiles {
    pub(crate) used: u64,
    pub(crate) limit: u64,
}

pub(super) fn count_open_files() -> OpenFiles {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(0);

    // Since Linux 6.2, the size of the directory is the number of its entries. That saves listing them.
    let size = fs::metadata(DESCRIPTORS).map_or(0, |metadata| metadata.len());
    if cfg!(target_os = "linux") && size > 0 {
        return OpenFiles { used: size, limit };
    }

    let used = match fs::read_dir(DESCRIPTORS) {
        Ok(entries) => entries.count() as u64,
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => limit,
        Err(_) => 0,
    };
    OpenFiles { used, limit }
}

/// Raises the soft limit on open files to the hard limit, because shells and some container runtimes start with 1,024.
/// Returns the resulting limit.
pub(super) fn raise_limit() -> u64 {
    let limits = getrlimit(Resource::Nofile);
    let hard_limit = limits
        .maximum
        .unwrap_or_else(|| limits.current.map_or(MACOS_OPEN_MAX, |now| now.max(MACOS_OPEN_MAX)));
    match setrlimit(Resource::Nofile, Rlimit { current: Some(hard_limit), ..limits }) {
        Ok(()) => hard_limit,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the open file limit");
            limits.current.unwrap_or(MACOS_OPEN_MAX)
        }
    }
}

/// Returns the maximum number of connections per port for a given limit on open files.
pub(super) fn port_connections_max(files: u64) -> usize {
    usize::try_from(files / SHARES).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ports_together_leave_files_for_the_log() {
        assert_eq!(port_connections_max(1_024), 256);
        for files in [0, 3, 256, 1_024, 65_536] {
            assert!(3 * port_connections_max(files) as u64 <= files - files / 4, "{files}");
        }
    }

    #[test]
    fn raise_limit_returns_the_effective_limit() {
        let files = raise_limit();
        assert_eq!(getrlimit(Resource::Nofile).current, Some(files));
        assert_eq!(raise_limit(), files);
    }
}
