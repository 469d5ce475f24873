//! Connection slots. The listener attaches one to each request, and authentication releases it
//! during a password check so that slow logins cannot occupy every slot.

use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A connection's slot within the limit on concurrent connections.
#[derive(Clone)]
pub(crate) struct ConnectionSlot {
    connection_slots: Arc<Semaphore>,
    login_slots: Arc<Semaphore>,
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    exemption: Arc<Mutex<Weak<()>>>,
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
            exemption: Arc::default(),
        }
    }

    /// Lets the response outlast the connection's lifetime while the result exists. Its holder must
    /// detect a stalled client itself.
    pub(crate) fn exempt_from_lifetime(&self) -> Arc<()> {
        let exemption = Arc::default();
        *self.exemption.lock() = Arc::downgrade(&exemption);
        exemption
    }

    /// Waits for a whole `period` at whose start the connection has no exemption.
    pub(crate) async fn wait_grace_period(&self, period: std::time::Duration) {
        while self.exemption.lock().strong_count() > 0 {
            tokio::time::sleep(period).await;
        }
        tokio::time::sleep(period).await;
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test]
    async fn grace_period_ends_only_after_the_exemption() {
        let slots = Arc::new(Semaphore::new(1));
        let permit = slots.clone().try_acquire_owned().unwrap();
        let slot = ConnectionSlot::new(slots.clone(), slots, permit);
        let (exemption, period) = (slot.exempt_from_lifetime(), Duration::from_millis(1));
        let mut grace = std::pin::pin!(slot.wait_grace_period(period));
        assert!(timeout(period * 20, &mut grace).await.is_err());
        drop(exemption);
        grace.await;
    }
}
