//! Overrides libc's randomness and clocks, which dependencies use directly instead of through `Environment`.
//!
//! Hash maps are seeded by `getrandom`, HTTP responses contain the date, and HTTP/2 reads the monotonic clock. On a
//! simulation thread, the overrides return values derived from the seed and from simulated time. On all other threads
//! they call the kernel. No released binary links this crate.
#![expect(unsafe_code, reason = "overriding libc functions requires their C signatures")]

use std::cell::Cell;
use std::time::Duration;

#[cfg(not(tokio_unstable))]
compile_error!(
    "the simulator needs tokio's seeded scheduler: --cfg tokio_unstable, which .cargo/config.toml sets unless RUSTFLAGS replaces it"
);

/// The wall-clock time at which every simulation starts: 2026-01-01T00:00:00Z.
pub(crate) const EPOCH_MS: u64 = 1_767_225_600_000;
/// The monotonic clock at the start of a simulation. Not zero, because tokio and h2 subtract from it.
const UPTIME: Duration = Duration::from_secs(1_000_000);

thread_local! {
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Switches this thread to simulated time and to randomness derived from `seed`. Use each thread for one simulation
/// only: the hash maps of a second simulation would be seeded differently from those of the first.
pub(crate) fn enable(seed: u64) {
    ENTROPY.set(Some(seed));
    ELAPSED.set(Duration::ZERO);
}

/// Sets the simulated time since the start of the simulation.
pub(crate) fn set_elapsed(elapsed: Duration) {
    ELAPSED.set(elapsed);
}

/// Simulated time since the start of the simulation.
pub(crate) fn elapsed() -> Duration {
    ELAPSED.get()
}

/// SplitMix64 (Steele, Lea, Flood 2014).
pub(crate) fn split_mix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// # Safety
/// As `getrandom(2)`: `buf` points to `len` writable bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buf: *mut u8, len: usize, flags: u32) -> isize {
    let seeded = ENTROPY.try_with(Cell::get).ok().flatten();
    let Some(mut state) = seeded else {
        // SAFETY: the caller's arguments are passed through unchanged.
        let written = unsafe { libc::syscall(libc::SYS_getrandom, buf, len, flags) };
        return isize::try_from(written).unwrap_or(-1);
    };
    // SAFETY: the caller guarantees that `buf` points to `len` writable bytes.
    let out = unsafe { std::slice::from_raw_parts_mut(buf, len) };
    for chunk in out.chunks_mut(8) {
        let bytes = split_mix64(&mut state).to_le_bytes();
        chunk.copy_from_slice(bytes.get(..chunk.len()).unwrap_or_default());
    }
    ENTROPY.set(Some(state));
    isize::try_from(len).unwrap_or(-1)
}

/// # Safety
/// As `getentropy(3)`: `buf` points to `len` writable bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getentropy(buf: *mut u8, len: usize) -> libc::c_int {
    // SAFETY: the caller guarantees that `buf` points to `len` writable bytes.
    let written = unsafe { getrandom(buf, len.min(256), 0) };
    if len <= 256 && usize::try_from(written) == Ok(len) { 0 } else { -1 }
}

/// # Safety
/// As `clock_gettime(2)`: `time` points to a writable timespec.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let simulated = ENTROPY.try_with(Cell::get).ok().flatten().is_some();
    if !simulated {
        // SAFETY: the caller's arguments are passed through unchanged.
        let failed = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        return libc::c_int::try_from(failed).unwrap_or(-1);
    }
    let base = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => Duration::from_millis(EPOCH_MS),
        _ => UPTIME,
    };
    let now = base + ELAPSED.get();
    let seconds = libc::time_t::try_from(now.as_secs()).unwrap_or(libc::time_t::MAX);
    // SAFETY: the caller guarantees that `time` is writable.
    unsafe { time.write(libc::timespec { tv_sec: seconds, tv_nsec: i64::from(now.subsec_nanos()) }) };
    0
}
