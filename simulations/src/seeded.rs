//! Makes system randomness and the calendar deterministic by overriding libc functions. Used only
//! in the simulator binary.
//!
//! Warren's own code takes a seed through its configuration, but some libraries cannot be seeded.
//! ring generates TLS keys with the `getrandom` system call. std and tokio get hash seeds and
//! polling order from libc's `getrandom`. openraft includes the current date in its log output.
//!
//! The linker prefers this binary's definitions to libc's. On a seeded thread they use that
//! thread's generator and a fixed date; on other threads they forward to libc. Monotonic time comes
//! from tokio and the simulation and needs no override.

// Overriding libc functions requires exported symbols and calls through raw pointers. This is
// confined to this module.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_long, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

thread_local! {
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The fixed date on a seeded thread, in seconds since the Unix epoch: the start of 2026.
const DATE: libc::time_t = 1_767_225_600;

/// Seeds this thread's system randomness and freezes its date.
pub fn seed(seed: u64) {
    STATE.with(|state| state.set(Some(seed)));
}

/// Fills a buffer from the thread's SplitMix64 generator. Returns false if the thread is not
/// seeded.
///
/// # Safety
/// `buffer` must be valid for writes of `len` bytes.
unsafe fn fill(buffer: *mut u8, len: usize) -> bool {
    // The thread-local is unavailable during thread teardown, so the call then falls through to the
    // system.
    STATE
        .try_with(|state| {
            let Some(mut x) = state.get() else {
                return false;
            };
            for offset in 0..len {
                x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
                let mut z = x;
                z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
                z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
                // SAFETY: the caller guarantees that the buffer is valid for `len` bytes.
                unsafe { buffer.add(offset).write((z ^ (z >> 31)) as u8) };
            }
            state.set(Some(x));
            true
        })
        .unwrap_or(false)
}

/// Looks up and caches libc's definition of `name`.
fn libc_symbol(cache: &AtomicPtr<c_void>, name: &CStr) -> *mut c_void {
    let cached = cache.load(Ordering::Relaxed);
    if !cached.is_null() {
        return cached;
    }
    // SAFETY: `name` is a C string, and RTLD_NEXT selects the next definition after this binary's.
    let found = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(!found.is_null(), "libc has no {name:?}");
    cache.store(found, Ordering::Relaxed);
    found
}

type GetRandom = unsafe extern "C" fn(*mut c_void, usize, u32) -> isize;
type ClockGettime = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;
type Syscall =
    unsafe extern "C" fn(c_long, c_long, c_long, c_long, c_long, c_long, c_long) -> c_long;

/// Overrides libc's `getrandom`.
///
/// # Safety
/// The requirements of libc's function apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: u32) -> isize {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    // SAFETY: the caller upholds libc's contract, and libc's function has this type.
    unsafe {
        if fill(buffer.cast(), len) {
            return len as isize;
        }
        std::mem::transmute::<*mut c_void, GetRandom>(libc_symbol(&NEXT, c"getrandom"))(
            buffer, len, flags,
        )
    }
}

/// Overrides libc's `getentropy`.
///
/// # Safety
/// The requirements of libc's function apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getentropy(buffer: *mut c_void, len: usize) -> c_int {
    // SAFETY: the caller upholds libc's contract.
    if unsafe { getrandom(buffer, len, 0) } == len as isize {
        0
    } else {
        -1
    }
}

/// Overrides libc's `clock_gettime`.
///
/// # Safety
/// The requirements of libc's function apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let is_seeded = STATE.try_with(|state| state.get().is_some());
    // SAFETY: the caller upholds libc's contract, and libc's function has this type.
    unsafe {
        if clock == libc::CLOCK_REALTIME && is_seeded.unwrap_or(false) {
            time.write(libc::timespec {
                tv_sec: DATE,
                tv_nsec: 0,
            });
            return 0;
        }
        std::mem::transmute::<*mut c_void, ClockGettime>(libc_symbol(&NEXT, c"clock_gettime"))(
            clock, time,
        )
    }
}

/// Overrides libc's `syscall`. The original is variadic with at most six arguments; forwarding more
/// than the caller passed is harmless.
///
/// # Safety
/// The requirements of libc's function apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    // SAFETY: the caller upholds libc's contract. For getrandom, `a` is a buffer of `b` bytes.
    unsafe {
        if number == libc::SYS_getrandom && b > 0 && fill(a as *mut u8, b as usize) {
            return b;
        }
        std::mem::transmute::<*mut c_void, Syscall>(libc_symbol(&NEXT, c"syscall"))(
            number, a, b, c, d, e, f,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant, SystemTime};

    #[test]
    fn seeded_thread_has_fixed_date_and_running_monotonic_clock() {
        super::seed(1);
        let (date, begin) = (SystemTime::now(), Instant::now());
        while begin.elapsed() < Duration::from_millis(2) {}
        assert_eq!(SystemTime::now(), date);
    }
}
