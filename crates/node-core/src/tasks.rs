//! Spawns tasks with boxed futures, to reduce compile time.
//!
//! tokio compiles its task harness four times for each type of future, which was a tenth of this
//! crate's machine code. Boxed futures with the same output share one harness.

use futures::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Like `tokio::spawn`.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Adds [`Self::spawn_boxed`] to a runtime's handle.
pub trait SpawnBoxed {
    /// Like [`Handle::spawn`].
    fn spawn_boxed<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T>;
}

impl SpawnBoxed for Handle {
    fn spawn_boxed<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.spawn(task.boxed())
    }
}
