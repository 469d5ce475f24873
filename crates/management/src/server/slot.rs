//! Connection slots. The listener attaches one to each request, and authentication releases it
//! during a password check so that slow logins cannot occupy every slot.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A connection's slot within the limit on concurrent connections.
#[derive(Clone)]
pub(crate) struct ConnectionSlot {
    connection_slots: Arc<Semaphore>,
    login_slots: Arc<Semaphore>,
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

impl ConnectionSlot {
    /// Wraps `permit`, which was acquired from `connection_slots`.
    pub(crate) fn new(
        connection_slots: Arc<Semaphore>,
        login_slots: Arc<Semaphore>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            connection_slots,
            login_slots,
            permit: Arc::new(Mutex::new(Some(permit))),
        }
    }

    /// Releases the slot while `login` runs and reacquires it afterwards. Keeps the slot if too
    /// many logins are already waiting.
    pub(crate) async fn release_during<T>(&self, login: impl Future<Output = T>) -> T {
        let Ok(_login_permit) = self.login_slots.try_acquire() else {
            return login.await;
        };
        drop(self.permit.lock().take());
        let result = login.await;
        let permit = self.connection_slots.clone().acquire_owned().await;
        *self.permit.lock() = permit.ok();
        result
    }
}
