//! Applies an internal user's current permissions to the bindings that it has declared earlier.
//!
//! A user may not read a queue that one of its own, now forbidden, bindings leads to. The binding
//! stays, so that the queue's other consumers lose no message. Other users' bindings do not count:
//! an administrator may bind a queue for a consumer who could not.
//!
//! The queues keep the messages when a route to them ends, so the table records them as exposures.
//!
//! Cost: a check is a few lookups, because the node keeps each user's [`ForbiddenRoutes`]. Only the
//! users who have any, who have changed, or who have just declared a binding, are reviewed after a change of the table.

use super::Access;
use crate::auth::AccessControl;
use crate::auth::principal::{Principal, Rights};
use crate::proposals::COMMAND_TIMEOUT;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use warren_model::command::{Binding, Destination};
use warren_model::exposure::{Exposure, UserBinding};
use warren_model::{Command, Refusal};
use warren_routing::{BindingView, ForbiddenRoutes, Table};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Limits the size of a log entry.
const COMMAND_EXPOSURES_MAX: usize = 1024;

/// The names of a user and of a virtual host.
type Declarer = (String, String);

/// The reviews of the users who have declared bindings.
#[derive(Default)]
pub struct BindingReviews {
    reviews: Mutex<BTreeMap<Declarer, Arc<Mutex<Review>>>>,
    /// The reviews that the next change of the table must repeat.
    watched: Mutex<BTreeSet<Declarer>>,
    changed: Notify,
    /// The exposures that reviews have found. They stay until they are proposed, but the table drops a
    /// binding's first one if that binding is gone by then.
    unrecorded: Mutex<BTreeSet<Exposure>>,
    found: Notify,
}

struct Review {
    /// Has its own compiled patterns, which no client id affects.
    user: Principal,
    routes: ForbiddenRoutes,
    /// Whether the routes have grown since the user's sessions were last notified.
    has_grown: bool,
}

impl BindingReviews {
    /// Has a user reviewed after the next call of [`Self::notify_changed`].
    pub fn watch(&self, user: &str, vhost: &str) {
        self.watched.lock().insert((user.into(), vhost.into()));
    }

    /// Like [`Self::watch`], in all virtual hosts. Queues collect messages even if their user has no session.
    pub fn watch_user(&self, table: &Table, user: &str) {
        for vhost in table.vhosts_of_declarer(user) {
            self.watch(user, vhost);
        }
    }

    /// Has all users of a table reviewed, which was loaded without events.
    pub fn review_all(&self, table: &Table) {
        for user in table.users() {
            self.watch_user(table, &user.name);
        }
        self.notify_changed();
    }

    /// Reports a change of the table.
    pub fn notify_changed(&self) {
        if !self.watched.lock().is_empty() {
            self.changed.notify_one();
        }
    }

    /// Frees the reviews of deleted users and virtual hosts.
    pub fn forget_unused(&self, table: &Table) {
        let mut reviews = self.reviews.lock();
        reviews.retain(|(user, vhost), _| table.has_declared_bindings(user, vhost));
    }
}

impl AccessControl {
    /// Authorizes (403) receiving the messages of `queue`.
    pub fn check_receiving(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        queue: &str,
    ) -> Result<(), Refusal> {
        user.check(table, vhost, Access::Read, "queue", queue)?;
        self.check_declared_bindings(table, user, vhost, &Destination::Queue(queue.to_owned()))
    }

    /// Authorizes (403) a bind or an unbind.
    pub fn check_binding(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        binding: &Binding,
    ) -> Result<(), Refusal> {
        user.check_binding(table, vhost, binding)?;
        self.check_event_source(table, user, &binding.source)?;
        if table.binding(binding).is_some() {
            return Ok(());
        }
        // Otherwise the user could read from the new route until the next review.
        let source = Destination::Exchange(binding.source.clone());
        self.check_declared_bindings(table, user, vhost, &source)
    }

    /// Authorizes (403) the deletion of a queue. Its pending dead letters would outlive its exposures.
    pub fn check_queue_deletion(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        user.check(table, vhost, Access::Configure, "queue", name)?;
        let dead_letters = |queue| table.queue_settings(&queue).dead_letters.is_some();
        self.check_declared_bindings(table, user, vhost, &Destination::Queue(name.to_owned()))
            .or_else(
                |refusal| match table.queue(vhost, name).is_some_and(dead_letters) {
                    true => Err(refusal),
                    false => Ok(()),
                },
            )
    }

    /// Returns a 403 refusal if an internal user has any forbidden binding in `vhost`. It guards the
    /// changes of policies, which could redirect a backlog or pending dead letters before a review.
    pub fn check_no_forbidden_binding(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
    ) -> Result<(), Refusal> {
        let refuse =
            |review: &mut Review| Some(barred(review.routes.first()?, "changes of policies"));
        let refusal = user
            .is_internal()
            .then(|| self.with_review(table, user.name(), vhost, refuse));
        refusal.flatten().flatten().map_or(Ok(()), Err)
    }

    /// Returns a 403 refusal if an internal user has declared a binding that leads to `end`, and may
    /// no longer receive its messages. Administrators can grant themselves any permission.
    pub(crate) fn check_declared_bindings(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        end: &Destination,
    ) -> Result<(), Refusal> {
        if let Rights::Link(link) = &user.rights {
            let mut authors = link.restricting(table);
            return authors.try_for_each(|a| self.check_declared_bindings(table, a, vhost, end));
        }
        if !user.is_internal() || user.is_administrator(table) {
            return Ok(());
        }
        let checked = self.with_review(table, user.name(), vhost, |review| {
            let binding = review.routes.leading_to(table, vhost, end)?;
            self.check_source(table, &review.user, binding, true)
                .err()?;
            Some(barred(
                binding,
                &match end {
                    Destination::Queue(name) => format!("queue '{name}'"),
                    Destination::Exchange(name) => format!("exchange '{name}'"),
                },
            ))
        });
        checked.flatten().map_or(Ok(()), Err)
    }

    /// Waits for a change of the table, and returns the users whose forbidden bindings now lead further.
    pub async fn next_barred_users(&self) -> BTreeSet<String> {
        let all = &self.binding_reviews;
        all.changed.notified().await;
        let watched = std::mem::take(&mut *all.watched.lock());
        let mut barred = BTreeSet::new();
        for (user, vhost) in watched {
            tokio::task::consume_budget().await;
            let table = self.cluster.metadata().table().read();
            let has_grown = self.with_review(&table, &user, &vhost, |review| {
                for exposure in review.routes.unrecorded() {
                    all.unrecorded.lock().insert(exposure.clone());
                    all.found.notify_one();
                }
                std::mem::take(&mut review.has_grown)
            });
            if has_grown == Some(true) {
                barred.insert(user);
            }
        }
        barred
    }

    /// Stores the exposures that the reviews find. Every node does this, because any may fail.
    pub async fn record_exposures(&self) -> ! {
        let all = &self.binding_reviews;
        loop {
            let next = Vec::from_iter(
                all.unrecorded
                    .lock()
                    .iter()
                    .take(COMMAND_EXPOSURES_MAX)
                    .cloned(),
            );
            if next.is_empty() {
                all.found.notified().await;
                continue;
            }
            let command = Command::RecordExposures(next.clone());
            match self
                .cluster
                .metadata()
                .propose(command, COMMAND_TIMEOUT)
                .await
            {
                Ok(_) => all
                    .unrecorded
                    .lock()
                    .retain(|found| next.binary_search(found).is_err()),
                Err(error) => {
                    tracing::debug!(%error, "failed to record the queues behind a forbidden binding");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Calls `read` with a user's current review, unless the user has declared no binding.
    fn with_review<T>(
        &self,
        table: &Table,
        name: &str,
        vhost: &str,
        read: impl FnOnce(&mut Review) -> T,
    ) -> Option<T> {
        if !table.has_declared_bindings(name, vhost) {
            return None;
        }
        let new = || {
            Arc::new(Mutex::new(Review {
                user: Principal::internal(name),
                routes: ForbiddenRoutes::default(),
                has_grown: false,
            }))
        };
        let (all, key) = (&self.binding_reviews, (name.into(), vhost.into()));
        let review = all.reviews.lock().entry(key).or_insert_with(new).clone();
        let review = &mut *review.lock();
        let user = &review.user;
        review.has_grown |= review
            .routes
            .update(table, (name, vhost), |binding, is_exposure| {
                !user.is_administrator(table)
                    && self
                        .check_source(table, user, binding, is_exposure)
                        .is_err()
            });
        // The caller has locked the table, so no change can precede this.
        if review.routes.first().is_some() {
            all.watch(name, vhost);
        }
        Some(read(review))
    }

    /// Authorizes (403) reading the source and the key of a binding. The source of an exposure counts as a
    /// topic exchange, because the user may have deleted or replaced it.
    fn check_source(
        &self,
        table: &Table,
        user: &Principal,
        binding: &UserBinding,
        is_exposure: bool,
    ) -> Result<(), Refusal> {
        let (vhost, source) = (&binding.vhost, &binding.source);
        let is_topic = || {
            is_exposure
                || table
                    .exchange(vhost, source)
                    .is_some_and(|x| x.kind == "topic")
        };
        user.check(table, vhost, Access::Read, "exchange", source)?;
        user.check_topic_if(&is_topic, table, vhost, Access::Read, source, &binding.key)?;
        self.check_event_source(table, user, source)
    }

    /// Authorizes (403) receiving the messages that a binding in the table selects.
    pub fn check_existing_binding(
        &self,
        table: &Table,
        user: &Principal,
        view: &BindingView<'_>,
    ) -> Result<(), Refusal> {
        let binding = Binding {
            vhost: view.vhost.to_owned(),
            source: view.source.to_owned(),
            destination: view.destination.clone(),
            key: view.key.to_vec(),
            arguments: view.arguments.to_vec(),
            session: warren_model::SessionId::default(),
        };
        user.check_binding_source(table, view.vhost, &binding)?;
        self.check_event_source(table, user, view.source)
    }
}

/// Names the binding first, because AMQP 0-9-1 cuts a refusal at 255 bytes and the remedy needs it.
fn barred(binding: &UserBinding, object: &str) -> Refusal {
    let (Destination::Queue(to) | Destination::Exchange(to)) = &binding.destination;
    Refusal::access_refused(format!(
        "the forbidden binding from '{}' to '{to}' with key '{}' bars {object} for user '{}'; an administrator must remove or repeat it",
        binding.source,
        String::from_utf8_lossy(&binding.key),
        binding.user
    ))
}
