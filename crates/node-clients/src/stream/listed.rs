//! Lists a stream protocol connection's subscriptions and publishers in the registry.

use super::status::consumer_info;
use crate::registry::{ConsumerOutline, ListedObjects};
use warren_stream_protocol::{Session, SubscriptionKey};

/// The subscriptions and publishers that the registry has, in the order of their ids.
pub(super) struct ListedClients {
    objects: ListedObjects,
    subscriptions: Vec<SubscriptionKey>,
    publishers: Vec<(u8, String)>,
}

impl ListedClients {
    pub(super) fn new(objects: ListedObjects) -> Self {
        Self {
            objects,
            subscriptions: Vec::new(),
            publishers: Vec::new(),
        }
    }

    /// Reports the changes since the last call. A session has at most 256 objects of each kind.
    pub(super) fn update(&mut self, session: &Session) {
        self.update_subscriptions(session);
        self.update_publishers(session);
    }

    fn update_subscriptions(&mut self, session: &Session) {
        let current = || session.subscriptions().map(|subscription| subscription.key);
        if current().eq(self.subscriptions.iter().copied()) {
            return;
        }
        let before = std::mem::replace(&mut self.subscriptions, current().collect());
        for ended in before
            .iter()
            .filter(|key| !self.subscriptions.contains(key))
        {
            self.objects.remove_consumer(ended.id.into());
        }
        for new in session.subscriptions().filter(|s| !before.contains(&s.key)) {
            let outline = ConsumerOutline::from(&consumer_info(new));
            self.objects.add_consumer(new.key.id.into(), outline);
        }
    }

    fn update_publishers(&mut self, session: &Session) {
        let current = || session.publishers().map(|(id, p)| (id, &p.stream_name));
        if current().eq(self.publishers.iter().map(|(id, stream)| (*id, stream))) {
            return;
        }
        let now = current().map(|(id, stream)| (id, stream.clone())).collect();
        let before = std::mem::replace(&mut self.publishers, now);
        for (id, _) in before.iter().filter(|p| !self.publishers.contains(p)) {
            self.objects.remove_publisher(*id);
        }
        for (id, stream) in self.publishers.iter().filter(|p| !before.contains(p)) {
            self.objects.add_publisher(*id, stream.clone());
        }
    }
}
