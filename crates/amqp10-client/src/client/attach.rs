//! Attaches and detaches links.

use super::{CHANNEL, Client};
use crate::link::{Link, LinkId, LinkState, SettleMode};
use warren_amqp10::{
    Attach, AttachTarget, Detach, Elements, OwnedMap, ReceiverSettleMode, Role, SenderSettleMode,
    Source, Symbols, Target, Value,
};

/// A sender's count wraps around early, so that every run covers the broker's serial arithmetic.
const INITIAL_DELIVERY_COUNT: u32 = u32::MAX - 20;
const TEMPORARY_QUEUE: Symbols<'static> = Symbols::new(&["temporary-queue"]);

impl Client {
    /// Attaches a link that sends unsettled messages. Without an address, each message needs `to`.
    pub fn attach_sender(&mut self, address: Option<&str>) -> LinkId {
        self.attach(sender(Target {
            address,
            ..Target::default()
        }))
    }

    /// Attaches a receiving link, without credit.
    pub fn attach_receiver(&mut self, address: &str, mode: SettleMode) -> LinkId {
        self.attach_filtered(address, mode, Elements::default())
    }

    /// Like [`Self::attach_receiver`], with a filter set for the source.
    pub fn attach_filtered(
        &mut self,
        address: &str,
        mode: SettleMode,
        filter: Elements<'_>,
    ) -> LinkId {
        let source = Source {
            address: Some(address),
            filter,
            ..Source::default()
        };
        self.attach(receiver(source, mode))
    }

    /// Attaches a link to a new temporary queue, whose [address](Self::address) the broker chooses.
    /// `mode` applies to a receiver.
    pub fn attach_dynamic(&mut self, role: Role, mode: SettleMode) -> LinkId {
        let (dynamic, capabilities) = (true, TEMPORARY_QUEUE);
        self.attach(match role {
            Role::Sender => sender(Target {
                dynamic,
                capabilities,
                ..Target::default()
            }),
            Role::Receiver => receiver(
                Source {
                    dynamic,
                    capabilities,
                    ..Source::default()
                },
                mode,
            ),
        })
    }

    /// Attaches a pair of management links, and returns the sender and the receiver.
    pub fn attach_management(&mut self) -> (LinkId, LinkId) {
        let address = Some("/management");
        let properties = OwnedMap::new(|map| _ = map.symbol("paired").value(Value::Bool(true)));
        let requests = Attach {
            name: "management",
            snd_settle_mode: SenderSettleMode::Settled,
            source: Some(Source {
                address,
                ..Source::default()
            }),
            properties: properties.elements(),
            ..sender(Target {
                address,
                ..Target::default()
            })
        };
        let responses = Attach {
            role: Role::Receiver,
            initial_delivery_count: None,
            ..requests
        };
        (self.attach_named(requests), self.attach_named(responses))
    }

    /// Returns the address of the broker's terminus, once the link is attached.
    #[must_use]
    pub fn address(&self, link: LinkId) -> Option<&str> {
        self.links[link.0 as usize].address.as_deref()
    }

    /// Starts to detach an attached link. Deliveries may arrive until the broker answers, and a later
    /// link then reuses the handle.
    pub fn detach(&mut self, link: LinkId, closed: bool) {
        let link = &mut self.links[link.0 as usize];
        link.state = LinkState::Detaching { closed };
        let detach = Detach {
            handle: link.handle,
            closed,
            error: None,
        };
        detach.encode(CHANNEL, &mut self.output);
    }

    /// Frees the state of the latest links, as far as they are detached. Their ids become invalid.
    pub fn forget_detached(&mut self) {
        while self
            .links
            .pop_if(|link| link.state == LinkState::Detached)
            .is_some()
        {}
    }

    /// Attaches a link, whose name is its id.
    fn attach(&mut self, attach: Attach<'_>) -> LinkId {
        let name = &self.links.len().to_string();
        self.attach_named(Attach { name, ..attach })
    }

    fn attach_named(&mut self, mut attach: Attach<'_>) -> LinkId {
        let in_use = self
            .links
            .iter()
            .filter(|link| link.state != LinkState::Detached);
        attach.handle = self
            .free_handles
            .pop()
            .unwrap_or_else(|| in_use.count() as u32);
        self.attach_exactly(&attach)
    }

    /// Sends `attach` as it is. The caller must choose a handle that no other link has or will get.
    pub fn attach_exactly(&mut self, attach: &Attach<'_>) -> LinkId {
        let id = LinkId(self.links.len() as u32);
        self.free_handles.retain(|handle| *handle != attach.handle);
        self.links.push(Link::new(id, attach));
        attach.encode(CHANNEL, &mut self.output);
        id
    }
}

fn sender(target: Target<'_>) -> Attach<'_> {
    Attach {
        role: Role::Sender,
        snd_settle_mode: SenderSettleMode::Unsettled,
        source: Some(Source::default()),
        target: Some(AttachTarget::Node(target)),
        initial_delivery_count: Some(INITIAL_DELIVERY_COUNT),
        ..Attach::default()
    }
}

fn receiver(source: Source<'_>, mode: SettleMode) -> Attach<'_> {
    let (snd_settle_mode, rcv_settle_mode) = match mode {
        SettleMode::Presettled => (SenderSettleMode::Settled, ReceiverSettleMode::First),
        SettleMode::First => (SenderSettleMode::Unsettled, ReceiverSettleMode::First),
        SettleMode::Second => (SenderSettleMode::Unsettled, ReceiverSettleMode::Second),
    };
    Attach {
        role: Role::Receiver,
        snd_settle_mode,
        rcv_settle_mode,
        source: Some(source),
        target: Some(AttachTarget::Node(Target::default())),
        ..Attach::default()
    }
}
