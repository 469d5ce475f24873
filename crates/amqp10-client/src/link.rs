//! The state of one link: its credit and its incomplete delivery.

use crate::{Delivery, Violation};
use std::borrow::Cow;
use warren_amqp10::{Attach, Flow, Role, SenderSettleMode, Transfer};

/// Identifies a link of one client. It is reused only after
/// [`Client::forget_detached`](crate::Client::forget_detached).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinkId(pub(crate) u32);

/// The way in which the deliveries of a receiving link are settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettleMode {
    /// The broker settles a delivery when it sends it.
    Presettled,
    /// The client settles with its outcome.
    First,
    /// The client sends its outcome, and the broker settles.
    Second,
}

/// The answer that a receiver requests when it sets its credit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CreditMode {
    /// No answer.
    Plain,
    /// The broker reports its state.
    Echo,
    /// The broker sends the ready messages, and gives up the remaining credit.
    Drain,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkState {
    Attaching,
    Attached,
    Detaching { closed: bool },
    Detached,
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: LinkId,
    pub(crate) role: Role,
    pub(crate) name: String,
    pub(crate) handle: u32,
    pub(crate) is_presettled: bool,
    pub(crate) state: LinkState,
    /// The address of the broker's terminus.
    pub(crate) address: Option<String>,
    /// A receiver learns the count from the broker's attach.
    pub(crate) delivery_count: Option<u32>,
    pub(crate) credit: u32,
    /// The deliveries that may still arrive. After a receiver lowers its credit, this stays higher
    /// until the broker answers.
    tolerated: u32,
    /// The answer that is outstanding.
    pub(crate) awaited: CreditMode,
    pub(crate) partial: Option<Delivery<'static>>,
}

impl Link {
    pub(crate) fn new(id: LinkId, attach: &Attach<'_>) -> Self {
        Self {
            id,
            role: attach.role,
            name: attach.name.to_owned(),
            handle: attach.handle,
            is_presettled: attach.snd_settle_mode == SenderSettleMode::Settled,
            state: LinkState::Attaching,
            address: None,
            delivery_count: attach.initial_delivery_count,
            credit: 0,
            tolerated: 0,
            awaited: CreditMode::Plain,
            partial: None,
        }
    }

    /// Returns whether an attach or a detach is unanswered.
    pub(crate) fn is_waiting(&self) -> bool {
        match self.state {
            LinkState::Attaching | LinkState::Detaching { .. } => true,
            LinkState::Attached | LinkState::Detached => false,
        }
    }

    pub(crate) fn set_credit(&mut self, credit: u32, mode: CreditMode) {
        (self.credit, self.awaited) = (credit, mode);
        self.tolerated = self.tolerated.max(credit);
    }

    pub(crate) fn use_credit(&mut self, deliveries: u32) {
        self.credit = self.credit.saturating_sub(deliveries);
        self.delivery_count = self
            .delivery_count
            .map(|count| count.wrapping_add(deliveries));
    }

    pub(crate) fn handle_flow(&mut self, flow: &Flow<'_>) -> Result<(), Violation> {
        if self.role == Role::Sender {
            let counts = self.delivery_count.zip(flow.delivery_count);
            let in_flight = counts.map_or(0, |(sent, seen)| sent.wrapping_sub(seen));
            self.credit = flow.link_credit.unwrap_or(0).saturating_sub(in_flight);
            return Ok(());
        }
        match self.awaited {
            CreditMode::Drain if flow.link_credit == Some(0) => self.use_credit(self.credit),
            // A flow that the broker sent before it saw the request is no answer.
            CreditMode::Echo if flow.link_credit > Some(self.credit) => return Ok(()),
            CreditMode::Echo => {}
            CreditMode::Drain | CreditMode::Plain => return Ok(()),
        }
        (self.tolerated, self.awaited) = (self.credit, CreditMode::Plain);
        let (reported, expected) = (flow.delivery_count, self.delivery_count);
        if reported != expected {
            return Err(Violation::DeliveryCount { reported, expected });
        }
        Ok(())
    }

    /// Returns the delivery that this transfer completes.
    pub(crate) fn handle_transfer<'a>(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &'a [u8],
        message_max: u64,
    ) -> Result<Option<Delivery<'a>>, Violation> {
        let mut delivery = match self.partial.take() {
            Some(partial) => partial,
            None => self.begin_delivery(transfer)?,
        };
        delivery.is_settled |= transfer.settled == Some(true);
        if transfer.aborted {
            return Ok(None);
        }
        let size = delivery.skipped_bytes + (delivery.payload.len() + payload.len()) as u64;
        if size > message_max {
            (delivery.skipped_bytes, delivery.payload) = (size, Cow::default());
        } else if !transfer.more && delivery.payload.is_empty() {
            let payload = Cow::Borrowed(payload);
            return Ok(Some(Delivery {
                payload,
                ..delivery
            }));
        } else {
            delivery.payload.to_mut().extend_from_slice(payload);
        }
        self.partial = Some(delivery);
        Ok(self.partial.take_if(|_| !transfer.more))
    }

    fn begin_delivery(&mut self, transfer: &Transfer<'_>) -> Result<Delivery<'static>, Violation> {
        self.tolerated = self
            .tolerated
            .checked_sub(1)
            .ok_or(Violation::CreditExceeded)?;
        self.use_credit(1);
        Ok(Delivery {
            link: self.id,
            id: transfer
                .delivery_id
                .ok_or(Violation::Unexpected("transfer"))?,
            is_settled: false,
            payload: Cow::default(),
            skipped_bytes: 0,
        })
    }
}
