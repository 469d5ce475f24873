//! Seeds what the libraries draw from the system: TLS keys, hash keys, tokio's order of polling; and gives them one date. In the simulator's binary only.
//!
//! Where there is a seam, Warren takes its seed through it. These have none: ring draws keys with the `getrandom` system call, std and tokio draw hash seeds
//! with libc's `getrandom`. The linker prefers this binary's functions to libc's; on a thread that is seeded they answer from its generator, elsewhere they pass
//! the call on. So it is with the date, which openraft writes into what it logs. Clocks that measure time are tokio's and the simulation's own.

// Replacing functions of libc means exporting symbols and calling through pointers. The rest of the workspace has no part in it.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_long, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

thread_local! {
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The date that a seeded thread's calendar shows all the time, in seconds since 1970: the
/// beginning of 2026.
const DATE: libc::time_t = 1_767_225_600;

/// From now on this thread's system randomness comes from the seed, and its date stands still.
pub fn seed(seed: u64) {
    STATE.with(|state| state.set(Some(seed)));
}

/// Fills a buffer from the thread's generator (SplitMix64), if it is seeded.
///
/// # Safety
/// `buffer` must be valid for writes of `len` bytes.
unsafe fn fill(buffer: *mut u8, len: usize) -> bool {
    // While a thread ends there is no state any more: then the system answers.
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
                // SAFETY: the caller vouches for the buffer.
                unsafe { buffer.add(offset).write((z ^ (z >> 31)) as u8) };
            }
            state.set(Some(x));
            true
        })
        .unwrap_or(false)
}

/// libc's own function of a name.
fn libc_symbol(cache: &AtomicPtr<c_void>, name: &CStr) -> *mut c_void {
    let cached = cache.load(Ordering::Relaxed);
    if !cached.is_null() {
        return cached;
    }
    // SAFETY: `name` is a C string, and RTLD_NEXT asks for the next definition after this binary's.
    let found = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(!found.is_null(), "libc has no {name:?}");
    cache.store(found, Ordering::Relaxed);
    found
}

type GetRandom = unsafe extern "C" fn(*mut c_void, usize, u32) -> isize;
type ClockGettime = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;
type Syscall =
    unsafe extern "C" fn(c_long, c_long, c_long, c_long, c_long, c_long, c_long) -> c_long;

/// In place of libc's.
///
/// # Safety
/// As for libc's.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: u32) -> isize {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    // SAFETY: libc's contract is the caller's, and its function has this type.
    unsafe {
        if fill(buffer.cast(), len) {
            return len as isize;
        }
        std::mem::transmute::<*mut c_void, GetRandom>(libc_symbol(&NEXT, c"getrandom"))(
            buffer, len, flags,
        )
    }
}

/// In place of libc's.
///
/// # Safety
/// As for libc's.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getentropy(buffer: *mut c_void, len: usize) -> c_int {
    // SAFETY: libc's contract is the caller's.
    if unsafe { getrandom(buffer, len, 0) } == len as isize {
        0
    } else {
        -1
    }
}

/// In place of libc's.
///
/// # Safety
/// As for libc's.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let is_seeded = STATE.try_with(|state| state.get().is_some());
    // SAFETY: libc's contract is the caller's, and its function has this type.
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

/// In place of libc's. It takes any number of arguments, of which a call has six at most; passing on more than the caller gave does no harm.
///
/// # Safety
/// As for libc's.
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
    // SAFETY: libc's contract is the caller's; for getrandom, `a` is a buffer of `b` bytes.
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
