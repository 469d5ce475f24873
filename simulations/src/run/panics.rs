//! Captures panics in simulated code. Tokio catches the panics of tasks, so a panic hook records
//! them for the run to report.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// Panic messages since the last `take`. `None` unless a simulation is running on this thread.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Starts recording this thread's panics.
pub(crate) fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let text = format!("{info}");
            let recorded = PANICS.with(|panics| {
                panics
                    .borrow_mut()
                    .as_mut()
                    .map(|list| list.push(text))
                    .is_some()
            });
            if !recorded {
                previous_hook(info);
            }
        }));
    });
    PANICS.with(|panics| *panics.borrow_mut() = Some(Vec::new()));
}

/// Returns the panics recorded since the last call.
pub(crate) fn take() -> Vec<String> {
    PANICS.with(|panics| {
        panics
            .borrow_mut()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    })
}

/// Stops recording this thread's panics.
pub(crate) fn unwatch() {
    PANICS.with(|panics| *panics.borrow_mut() = None);
}
