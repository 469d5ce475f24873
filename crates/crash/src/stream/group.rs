//! A member of a single active consumer group, of which each node has one. It also publishes the
//! current time to the group's stream, and rejoins every few seconds so that the turn moves.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use warren_amqp091_client::stream::{self, Frame, StreamError};

use super::{connect, end_session};
use crate::checker::{FindingClass, Findings, GroupTurns};
use crate::shared::{Phase, RoundState, micros};

const PROPERTIES: [(&str, &str); 2] = [("single-active-consumer", "true"), ("name", "crash")];
const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// The first node's member rejoins after this many publishes, and the others after multiples.
const PUBLISHES_PER_CONNECTION: usize = 30;

pub(super) struct Member<'a> {
    shared: &'a RoundState,
    turns: &'a Mutex<GroupTurns>,
    node: usize,
    address: SocketAddr,
    /// The member's turn, while it is active.
    turn: Option<usize>,
    findings: Findings,
}

impl<'a> Member<'a> {
    pub(super) fn new(
        shared: &'a RoundState,
        turns: &'a Mutex<GroupTurns>,
        node: usize,
        address: SocketAddr,
    ) -> Self {
        Self {
            shared,
            turns,
            node,
            address,
            turn: None,
            findings: Findings::default(),
        }
    }

    /// Works until the round has ended and the recovered group has delivered a new message.
    pub(super) fn run(mut self, hang_limit: Duration) -> Findings {
        self.work_until(|member| member.shared.phase() == Phase::Close);
        let ended = self.shared.now();
        let deadline = ended + micros(hang_limit);
        self.work_until(|member| {
            member.turns().has_delivered_since(ended) || member.shared.now() > deadline
        });
        if !self.turns().has_delivered_since(ended) {
            let describe = || "a consumer group has no active member".to_owned();
            self.findings
                .add(FindingClass::Hung, false, deadline, describe);
        }
        self.findings
    }

    fn work_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            end_session(self.session(&is_done), self.shared, &mut self.findings);
            self.turn = None;
        }
    }

    fn session(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), StreamError> {
        let name = format!("crash.group.{}", self.shared.round);
        let mut connection = connect(self.address, &name)?;
        connection.require(&stream::declare_publisher(&name), "declare a publisher")?;
        connection.require(
            &stream::subscribe(&name, u16::MAX, &PROPERTIES),
            "subscribe",
        )?;
        let mut out = Vec::new();
        for _ in 0..PUBLISHES_PER_CONNECTION * (self.node + 1) {
            let now = self.shared.now();
            stream::publish(&mut out, now..now + 1, size_of_val(&now));
            connection.send(&std::mem::take(&mut out))?;
            connection.receive(|frame| self.handle(frame, &mut out))?;
            if is_done(self) {
                break;
            }
            std::thread::sleep(PUBLISH_INTERVAL);
        }
        Ok(())
    }

    fn handle(&mut self, frame: Frame<'_>, out: &mut Vec<u8>) {
        let now = self.shared.now();
        match frame {
            Frame::ConsumerUpdate {
                correlation,
                is_active,
            } => {
                self.turn = is_active.then(|| self.turns().begin(self.node, now));
                out.extend(stream::answer_update(correlation));
            }
            Frame::Chunk(bodies) => {
                for published in bodies.filter_map(stream::id_of) {
                    if let Some(violation) = self.turns().delivered(self.turn, published) {
                        self.findings
                            .add(FindingClass::Duplicated, false, now, || violation);
                    }
                }
            }
            Frame::Response(_)
            | Frame::Confirmed(_)
            | Frame::Refused
            | Frame::Ended
            | Frame::Other => {}
        }
    }

    fn turns(&self) -> MutexGuard<'a, GroupTurns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
