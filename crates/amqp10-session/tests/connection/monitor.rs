//! Reads the broker's output as a strict client does, and summarizes each frame in a few words.

use std::collections::{BTreeMap, BTreeSet};
use warren_amqp10::{
    AmqpError, DeliveryState, Flow, Frame, FrameBody, Performative, Role, Sasl, Sections, Transfer,
};

/// The client's `max-frame-size`.
pub const FRAME_MAX: u32 = 512;

#[derive(Default)]
pub struct Monitor {
    pub sessions: BTreeMap<u16, SessionState>,
    /// The payloads of the complete deliveries.
    pub messages: Vec<Vec<u8>>,
    /// The delivery ids that the broker has accepted.
    pub accepted: BTreeSet<u32>,
    is_closed: bool,
}

#[derive(Default)]
pub struct SessionState {
    pub links: BTreeMap<u32, LinkState>,
    /// The number of transfer frames received.
    pub frames: u32,
    pub deliveries: u32,
}

#[derive(Default)]
pub struct LinkState {
    pub delivery_count: u32,
    partial: Vec<u8>,
}

impl Monitor {
    pub fn read(&mut self, mut output: &[u8]) -> String {
        let mut summaries = Vec::new();
        while !output.is_empty() {
            assert!(!self.is_closed, "output after close");
            if let [b'A', b'M', b'Q', b'P', id, 1, 0, 0, rest @ ..] = output {
                summaries.push(format!("header {id}"));
                output = rest;
                continue;
            }
            let (frame, len) = Frame::decode(output, FRAME_MAX).unwrap().unwrap();
            summaries.push(match &frame.body {
                FrameBody::Sasl(Sasl::Mechanisms(m)) => {
                    Vec::from_iter(m.mechanisms.iter()).join(" ")
                }
                FrameBody::Sasl(Sasl::Outcome(outcome)) => format!("{:?}", outcome.code),
                FrameBody::Sasl(_) => "challenge".into(),
                FrameBody::Empty => "empty".into(),
                FrameBody::Amqp(performative) => self.follow(performative, &frame),
            });
            output = &output[len..];
        }
        summaries.join("; ")
    }

    fn follow(&mut self, performative: &Performative<'_>, frame: &Frame<'_>) -> String {
        let channel = frame.channel;
        match (performative, self.sessions.get_mut(&channel)) {
            (Performative::Open(_), _) => "open".into(),
            (Performative::Close(close), _) => {
                self.is_closed = true;
                format!("close{}", suffix(close.error))
            }
            (Performative::Begin(begin), None) => {
                self.sessions.insert(channel, SessionState::default());
                format!("begin {}", begin.incoming_window)
            }
            (Performative::End(end), Some(_)) => {
                self.sessions.remove(&channel);
                format!("end{}", suffix(end.error))
            }
            (Performative::Attach(attach), Some(session)) => {
                assert!(
                    session
                        .links
                        .insert(attach.handle, LinkState::default())
                        .is_none()
                );
                match (attach.role, attach.source, attach.target) {
                    (Role::Sender, None, _) | (Role::Receiver, _, None) => "refuse".into(),
                    _ => "attach".into(),
                }
            }
            (Performative::Detach(detach), Some(session)) => {
                session
                    .links
                    .remove(&detach.handle)
                    .expect("an attached link");
                format!("detach {}{}", detach.handle, suffix(detach.error))
            }
            (Performative::Flow(flow), Some(session)) => session.follow_flow(flow),
            (Performative::Transfer(transfer), Some(session)) => {
                self.messages
                    .extend(session.follow_transfer(transfer, frame.payload));
                let word = if transfer.more { "part" } else { "transfer" };
                format!("{word} {}", transfer.delivery_id.unwrap())
            }
            (Performative::Disposition(d), Some(_)) => {
                let ids = d.first..=d.last.unwrap_or(d.first);
                if (d.role, d.state) == (Role::Receiver, Some(DeliveryState::Accepted)) {
                    self.accepted.extend(ids.clone());
                }
                let state = match d.state {
                    Some(DeliveryState::Rejected(error)) => format!("Rejected{}", suffix(error)),
                    state => state.map(|s| format!("{s:?}")).unwrap_or_default(),
                };
                format!(
                    "{state} {ids:?}{}",
                    if d.settled { "" } else { " unsettled" }
                )
            }
            (_, _) => panic!("unexpected on channel {channel}: {performative:?}"),
        }
    }
}

impl SessionState {
    fn follow_flow(&mut self, flow: &Flow<'_>) -> String {
        assert_eq!(flow.next_outgoing_id, self.frames);
        let Some(handle) = flow.handle else {
            return format!("window {}", flow.incoming_window);
        };
        let link = self.links.get_mut(&handle).expect("an attached link");
        assert!(link.partial.is_empty(), "a flow overtook a transfer");
        link.delivery_count = flow.delivery_count.unwrap();
        let mut words = vec![format!(
            "credit {}+{}",
            link.delivery_count,
            flow.link_credit.unwrap()
        )];
        words.extend(flow.available.map(|count| format!("of {count}")));
        words.extend(flow.drain.then(|| "drained".into()));
        words.extend(
            flow.properties
                .get(b"rabbitmq:active")
                .map(|v| format!("active {v:?}")),
        );
        words.join(" ")
    }

    fn follow_transfer(&mut self, transfer: &Transfer<'_>, payload: &[u8]) -> Option<Vec<u8>> {
        let link = self
            .links
            .get_mut(&transfer.handle)
            .expect("an attached link");
        self.frames += 1;
        if link.partial.is_empty() {
            assert_eq!(transfer.delivery_id, Some(self.deliveries));
            self.deliveries += 1;
            link.delivery_count = link.delivery_count.wrapping_add(1);
        }
        link.partial.extend_from_slice(payload);
        let message = (!transfer.more).then(|| std::mem::take(&mut link.partial))?;
        Sections::parse(&message).unwrap();
        Some(message)
    }
}

/// Returns the last part of an error's condition, and the keys of its `info`.
fn suffix(error: Option<AmqpError<'_>>) -> String {
    let words = error.into_iter().flat_map(|error| {
        let keys = error.info.pairs().filter_map(|(key, _)| key.as_str());
        error.condition.rsplit(':').take(1).chain(keys)
    });
    words.flat_map(|word| [" ", word]).collect()
}
