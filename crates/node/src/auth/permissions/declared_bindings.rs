//! Applies an internal user's current permissions to the bindings that it has declared earlier.
//!
//! A user may not read a queue that one of its own, now forbidden, bindings leads to. The binding
//! stays, so that the queue's other consumers lose no message. Other users' bindings do not count:
//! an administrator may bind a queue for a consumer who could not.
//!
//! The queues keep the messages when a route to them ends, so the user may not unbind or delete those routes either.
//!
//! Cost: a check is a few lookups, because the node keeps each user's [`ForbiddenRoutes`]. Only the
//! users who have any, or who have just declared a binding, are reviewed after a change of the table.

use super::Access;
use crate::auth::AccessControl;
use crate::auth::principal::{Principal, Rights};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;
use warren_model::Refusal;
use warren_model::command::{Binding, Destination};
use warren_routing::{BindingView, ForbiddenRoutes, Table};

/// The names of a user and of a virtual host.
type Declarer = (String, String);

/// The reviews of the users who have declared bindings.
#[derive(Default)]
pub(crate) struct BindingReviews {
    reviews: Mutex<BTreeMap<Declarer, Arc<Mutex<Review>>>>,
    /// The reviews that the next change of the table must repeat.
    watched: Mutex<BTreeSet<Declarer>>,
    changed: Notify,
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
    pub(crate) fn watch(&self, user: &str, vhost: &str) {
        self.watched.lock().insert((user.into(), vhost.into()));
    }

    /// Reports a change of the table.
    pub(crate) fn notify_changed(&self) {
        if !self.watched.lock().is_empty() {
            self.changed.notify_one();
        }
    }

    /// Frees the reviews of deleted users and virtual hosts.
    pub(crate) fn forget_unused(&self, table: &Table) {
        let mut reviews = self.reviews.lock();
        reviews.retain(|(user, vhost), _| table.has_declared_bindings(user, vhost));
    }
}

impl AccessControl {
    /// Authorizes (403) receiving the messages of `queue`.
    pub(crate) fn check_receiving(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        queue: &str,
    ) -> Result<(), Refusal> {
        user.check(table, vhost, Access::Read, "queue", queue)?;
        self.check_declared_bindings(table, user, vhost, &Destination::Queue(queue.to_owned()))
    }

    /// Authorizes (403) a bind.
    pub(crate) fn check_binding(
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
        // Otherwise the user could collect forbidden messages in a queue, unbind it, and read them.
        let source = Destination::Exchange(binding.source.clone());
        self.check_declared_bindings(table, user, vhost, &source)
    }

    /// Authorizes (403) an unbind.
    pub(crate) fn check_unbinding(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        binding: &Binding,
    ) -> Result<(), Refusal> {
        self.check_binding(table, user, vhost, binding)?;
        let check = |end| self.check_declared_bindings(table, user, vhost, end);
        let source = Destination::Exchange(binding.source.clone());
        check(&source).or_else(|_| check(&binding.destination))
    }

    /// Authorizes (403) the deletion of an exchange.
    pub(crate) fn check_exchange_deletion(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        user.check_exchange_deletion(table, vhost, name)?;
        self.check_no_forbidden_binding(table, user, vhost)
    }

    /// Authorizes (403) the deletion of a queue. One that dead-letters is a route to other queues.
    pub(crate) fn check_queue_deletion(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        user.check(table, vhost, Access::Configure, "queue", name)?;
        let checked =
            self.check_declared_bindings(table, user, vhost, &Destination::Queue(name.to_owned()));
        let dead_letters = |queue| table.queue_settings(&queue).dead_letters.is_some();
        match checked.is_err() && table.queue(vhost, name).is_some_and(dead_letters) {
            true => checked,
            false => Ok(()),
        }
    }

    /// Returns a 403 refusal if an internal user has any forbidden binding in `vhost`. It guards the changes
    /// that could end any route, such as those of policies.
    pub fn check_no_forbidden_binding(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
    ) -> Result<(), Refusal> {
        let has_any = |review: &mut Review| !review.routes.is_empty();
        if !user.is_internal() || self.with_review(table, user.name(), vhost, has_any) != Some(true)
        {
            return Ok(());
        }
        Err(Refusal::access_refused(format!(
            "user '{}' has a binding in vhost '{vhost}' that it may no longer create; an administrator must remove or repeat it",
            user.name()
        )))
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
            self.check_existing_binding(table, &review.user, &binding)
                .err()
        });
        let Some(Refusal { text, .. }) = checked.flatten() else {
            return Ok(());
        };
        let (kind, name) = match end {
            Destination::Queue(name) => ("queue", name),
            Destination::Exchange(name) => ("exchange", name),
        };
        Err(Refusal::access_refused(format!(
            "{text}; the user's binding of it may lead to {kind} '{name}', and an administrator must remove or repeat it"
        )))
    }

    /// Waits for a change of the table, and returns the users whose forbidden bindings now lead further.
    pub(crate) async fn next_barred_users(&self) -> BTreeSet<String> {
        self.binding_reviews.changed.notified().await;
        let watched = std::mem::take(&mut *self.binding_reviews.watched.lock());
        let mut barred = BTreeSet::new();
        for (user, vhost) in watched {
            tokio::task::consume_budget().await;
            let table = self.cluster.metadata().table().read();
            let take_growth = |review: &mut Review| std::mem::take(&mut review.has_grown);
            if self.with_review(&table, &user, &vhost, take_growth) == Some(true) {
                barred.insert(user);
            }
        }
        barred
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
        review.has_grown |= review.routes.update(table, (name, vhost), |binding| {
            !user.is_administrator(table)
                && self.check_existing_binding(table, user, binding).is_err()
        });
        // The caller has locked the table, so no change can precede this.
        if !review.routes.is_empty() {
            all.watch(name, vhost);
        }
        Some(read(review))
    }

    /// Authorizes (403) receiving the messages that a binding in the table selects.
    pub(crate) fn check_existing_binding(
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
