//! A subscription's part in a single active consumer group.
//!
//! The host reports each member's current [`GroupRole`]. The session compares it with what the
//! client was last told, and takes one step to close the gap. Roles may therefore be repeated or
//! skipped without leaving a group with no active consumer, or with two.

use super::Session;
use crate::frame::client::Start;
use crate::frame::wire::FrameWriter;
use crate::frame::{ResponseCode, key};
use crate::host::{GroupRole, Host, SubscriptionKey};

/// How long a client may take to answer a ConsumerUpdate. Until then it holds up its group.
const UPDATE_TIMEOUT_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Membership {
    role: GroupRole,
    state: MemberState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MemberState {
    Inactive,
    /// A ConsumerUpdate awaits its response.
    Updating {
        activates: bool,
        correlation: u32,
        deadline_ms: u64,
    },
    Active,
    /// The host is giving up the member's turn.
    SteppingDown,
}

impl Default for Membership {
    fn default() -> Self {
        Self {
            role: GroupRole::Waiting,
            state: MemberState::Inactive,
        }
    }
}

impl Membership {
    pub(super) fn is_active(self) -> bool {
        self.state == MemberState::Active
    }
}

impl Session {
    /// Tells the session a member's current role.
    pub fn set_role(&mut self, key: SubscriptionKey, role: GroupRole, host: &mut impl Host) {
        if let Some(membership) = self.membership_mut(key) {
            membership.role = role;
            self.advance_member(key, host);
        }
    }

    /// Completes [`Host::step_down`]. The host then reports the member's role again.
    pub fn stepped_down(&mut self, key: SubscriptionKey) {
        if let Some(membership) = self.membership_mut(key) {
            *membership = Membership::default();
        }
    }

    /// Handles the response to a ConsumerUpdate. One for an ended subscription is ignored.
    pub(super) fn consumer_updated(
        &mut self,
        answered: u32,
        start: Option<Start>,
        host: &mut impl Host,
    ) {
        let found = self.subscriptions.values_mut().find_map(|subscription| {
            let MemberState::Updating {
                activates,
                correlation,
                ..
            } = subscription.membership?.state
            else {
                return None;
            };
            (correlation == answered).then_some((subscription, activates))
        });
        let Some((subscription, activates)) = found else {
            return;
        };
        let key = subscription.key;
        if activates {
            let start = start.unwrap_or(subscription.start);
            host.start_reading(key, subscription.stream, start, subscription.filter());
        }
        self.set_member_state(
            key,
            if activates {
                MemberState::Active
            } else {
                MemberState::Inactive
            },
        );
        self.advance_member(key, host);
    }

    fn advance_member(&mut self, key: SubscriptionKey, host: &mut impl Host) {
        let Some(&mut Membership { role, state }) = self.membership_mut(key) else {
            return;
        };
        match (state, role) {
            (MemberState::Inactive, GroupRole::Active) => self.send_update(key, true, host),
            (MemberState::Active, GroupRole::Waiting | GroupRole::Outgoing) => {
                host.stop_reading(key);
                self.send_update(key, false, host);
            }
            (MemberState::Inactive, GroupRole::Outgoing) => {
                host.step_down(key);
                self.set_member_state(key, MemberState::SteppingDown);
            }
            (MemberState::Inactive, GroupRole::Waiting)
            | (MemberState::Active, GroupRole::Active)
            | (MemberState::Updating { .. } | MemberState::SteppingDown, _) => {}
        }
    }

    fn send_update(&mut self, key: SubscriptionKey, activates: bool, host: &impl Host) {
        let correlation = self.next_serial() as u32;
        FrameWriter::new(&mut self.out, key::CONSUMER_UPDATE)
            .u32(correlation)
            .u8(key.id)
            .u8(activates.into());
        let deadline_ms = host.now_ms() + UPDATE_TIMEOUT_MS;
        self.set_member_state(
            key,
            MemberState::Updating {
                activates,
                correlation,
                deadline_ms,
            },
        );
    }

    /// Returns when the oldest ConsumerUpdate times out, on the host's clock.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let deadlines = self.subscriptions().filter_map(|subscription| {
            let MemberState::Updating { deadline_ms, .. } = subscription.membership?.state else {
                return None;
            };
            Some(deadline_ms)
        });
        deadlines.min()
    }

    /// Closes the connection if the client has not answered a ConsumerUpdate in time.
    pub fn check_deadlines(&mut self, host: &mut impl Host) {
        if self
            .next_deadline_ms()
            .is_some_and(|deadline| deadline <= host.now_ms())
        {
            let reason = format!(
                "no response to a consumer update within {} s",
                UPDATE_TIMEOUT_MS / 1000
            );
            self.fail(ResponseCode::PreconditionFailed, reason, host);
        }
    }

    fn set_member_state(&mut self, key: SubscriptionKey, state: MemberState) {
        if let Some(membership) = self.membership_mut(key) {
            membership.state = state;
        }
    }

    /// Returns a member's state, once its Subscribe has been answered.
    fn membership_mut(&mut self, key: SubscriptionKey) -> Option<&mut Membership> {
        let subscription = self.subscription_mut(key)?;
        subscription
            .membership
            .as_mut()
            .filter(|_| subscription.request.is_none())
    }
}
