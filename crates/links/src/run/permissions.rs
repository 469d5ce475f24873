//! Runs a link only while its authors have the permissions that it needs.
//!
//! A link that loses a permission is stopped like one that was edited. The supervisor starts it
//! again, and the new task waits here until the permission returns.
//!
//! Cost: none for the links of administrators. Any other link wakes every [`CHECK_INTERVAL`].

use super::{Stop, Task, exchange};
use crate::authority::{PermissionCheck, link_requirements};
use crate::plan::Definition;
use crate::status::{End, Phase};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Task {
    /// Runs the link until it must stop or loses a permission.
    pub(crate) async fn run_while_permitted(self: Arc<Self>, definition: Definition) {
        if self.authority.authors.is_empty() {
            return self.run(definition).await;
        }
        let requirements = link_requirements(&self.id, &definition);
        let mut check = self.host.permission_check(&self.authority, requirements);
        let permitted = self.unless_stopped(self.wait_for_permissions(&mut *check));
        let Some(rights) = permitted.await else {
            if let Definition::Federated(link) = &definition {
                exchange::warn_of_remaining_queue(&self, link);
            }
            return;
        };
        let stop_on_change = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if check.verify().await != Ok(rights) {
                    self.request_stop(Stop::Suspended);
                }
            }
        };
        tokio::select! {
            biased;
            () = self.clone().run(definition) => {}
            () = stop_on_change => {}
        }
    }

    async fn wait_for_permissions(&self, check: &mut dyn PermissionCheck) -> u64 {
        let mut last_reason = None;
        loop {
            match check.verify().await {
                Ok(rights) => {
                    let mut status = self.status.lock();
                    (status.phase, status.lacks_permission) = (Phase::Starting, false);
                    return rights;
                }
                Err(reason) if last_reason.as_ref() == Some(&reason) => {}
                Err(reason) => {
                    self.fail(End::Source.failure(format_args!(
                        "paused because its author lacks a permission: {reason}"
                    )));
                    self.status.lock().lacks_permission = true;
                    last_reason = Some(reason);
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
