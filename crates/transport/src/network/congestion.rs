//! [`CongestionControl`], which keeps links from starving at a shared bottleneck.
//!
//! It is quinn's CUBIC with three more rules. A path is *saturated* while its queues delay packets by
//! more than the timers allow for.
//!
//! 1. A loss on a saturated path shrinks the window to the bytes delivered in one round trip. CUBIC
//!    alone takes many round trips to give up a window from a faster time, and keeps the queue full.
//!    A light sender is exempt: a longer route or a stalled host also looks like a saturated path.
//! 2. Behind a long queue, a connection may send a packet after each keep-alive interval of silence.
//!    With a full window, quinn sends neither keep-alives nor acknowledgements, and its first loss
//!    probe takes several round trips. The same applies on any path once nothing has been acknowledged
//!    for half of QUIC's idle timeout, because the next probe may then come after that timeout.
//! 3. When the MTU falls, the reductions since the last delivery of a large packet are undone. Those
//!    packets were lost because of their size, and say nothing about the path's capacity.
//!
//! The rules make disconnects on a saturated path rarer, but do not rule them out. The tests in
//! `tests/transport/bottleneck` simulate such paths. A longer idle timeout would slow every failover,
//! and a window that is limited by delay gives uneven shares.
//!
//! # Cost
//! A path without losses or long queues only updates counters and reads the clock. Congestion can make quinn
//! lower the MTU by mistake. Rule 3 then restores too large a window, until the next loss.

use crate::network::MTU_MIN;
use quinn::congestion::{Controller, ControllerFactory, Cubic};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Rule 2 covers this many times a large packet's queueing delay, and then waits for the next one.
/// Each of its packets postpones quinn's loss probes, and only those fit a short queue or a smaller MTU.
const KEEP_ALIVE_DELAYS: u32 = 2;

#[derive(Clone, Copy)]
pub(crate) struct CongestionConfig {
    /// The queueing delay from which a path is saturated.
    pub saturation_delay: Duration,
    /// The connection's keep-alive interval. Its timer makes quinn read the window again.
    pub keep_alive: Duration,
    /// QUIC's idle timeout.
    pub idle_timeout: Duration,
}

impl ControllerFactory for CongestionConfig {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(CongestionControl::new(*self, now, mtu))
    }
}

/// The congestion controller of one connection.
#[derive(Clone)]
struct CongestionControl {
    config: CongestionConfig,
    cubic: Cubic,
    /// CUBIC's state before the losses since the last delivery of a large packet.
    before_losses: Option<Cubic>,
    mtu: u16,
    /// The time of the last send before the MTU fell.
    last_oversized: Option<Instant>,
    /// The last round trip's excess over the shortest one.
    queueing_delay: Duration,
    /// The queueing delay of the last large packet. Small ones do not show that a large one can arrive.
    large_packet_delay: Duration,
    is_app_limited: bool,
    /// An estimate between acknowledgements, because quinn reports no MTU probes.
    bytes_in_flight: u64,
    last_sent: Instant,
    last_acknowledged: Instant,
    /// The large sends that ended a silence, since the last delivery of a large packet.
    keep_alives_sent: u32,
    /// A round trip ends when a packet sent after its start is acknowledged.
    round_start: Instant,
    delivered_this_round: u64,
    delivered_last_round: u64,
}

impl CongestionControl {
    fn new(config: CongestionConfig, now: Instant, mtu: u16) -> Self {
        Self {
            config,
            cubic: Cubic::new(Arc::default(), now, mtu),
            before_losses: None,
            mtu,
            last_oversized: None,
            queueing_delay: Duration::ZERO,
            large_packet_delay: Duration::ZERO,
            is_app_limited: false,
            bytes_in_flight: 0,
            last_sent: now,
            last_acknowledged: now,
            keep_alives_sent: 0,
            round_start: now,
            delivered_this_round: 0,
            delivered_last_round: 0,
        }
    }

    fn is_saturated(&self) -> bool {
        self.queueing_delay >= self.config.saturation_delay
    }

    /// Whether a packet is full, or larger than a loss probe.
    fn is_large_packet(&self, bytes: u64) -> bool {
        bytes == u64::from(self.mtu) || bytes > u64::from(MTU_MIN)
    }

    /// Whether the delivered bytes measure the path, and not just a sender with little to send. quinn
    /// also counts a sender as application-limited once an oversized window has taken all its data.
    fn is_limited_by_path(&self) -> bool {
        !self.is_app_limited || self.bytes_in_flight > 2 * self.delivered() + self.initial_window()
    }

    /// Returns the bytes delivered in one round trip.
    fn delivered(&self) -> u64 {
        self.delivered_last_round.max(self.delivered_this_round)
    }

    /// Repeats CUBIC's reduction, which is the only way to set its window.
    fn shrink_to_delivered(&mut self, now: Instant) {
        // CUBIC ignores the loss of packets sent up to its last reduction.
        let sent = now + Duration::from_nanos(1);
        while self.cubic.window() > self.delivered() {
            if !self.reduce(now, sent, false, 0) {
                return;
            }
        }
    }

    /// Reports a loss to CUBIC, and returns whether its window has shrunk.
    fn reduce(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) -> bool {
        let before = self.cubic.window();
        self.cubic
            .on_congestion_event(now, sent, is_persistent, lost);
        self.cubic.window() < before
    }

    /// Whether rule 2 applies.
    fn needs_keep_alives(&self, now: Instant) -> bool {
        let covered = self.config.keep_alive * self.keep_alives_sent.saturating_add(1);
        (self.is_saturated() && covered <= self.large_packet_delay * KEEP_ALIVE_DELAYS)
            || now >= self.last_acknowledged + self.config.idle_timeout / 2
    }

    /// Returns a window with room for one packet per keep-alive interval of silence.
    fn keep_alive_window(&self, now: Instant) -> u64 {
        let silence = now.saturating_duration_since(self.last_sent);
        match silence.div_duration_f64(self.config.keep_alive) as u64 {
            0 => 0,
            // quinn sends no packet that would fill the window exactly.
            packets => self.bytes_in_flight + packets * u64::from(self.mtu) + 1,
        }
    }
}

impl Controller for CongestionControl {
    fn window(&self) -> u64 {
        // quinn passes no time here. Its runtimes use tokio's clock, also in the simulator.
        let now = tokio::time::Instant::now().into_std();
        match self.needs_keep_alives(now) {
            true => self.cubic.window().max(self.keep_alive_window(now)),
            false => self.cubic.window(),
        }
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.cubic.on_sent(now, bytes, last_packet);
        self.bytes_in_flight += bytes;
        if now >= self.last_sent + self.config.keep_alive && self.is_large_packet(bytes) {
            self.keep_alives_sent = self.keep_alives_sent.saturating_add(1);
        }
        self.last_sent = now;
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        self.last_acknowledged = now;
        self.queueing_delay = now.saturating_duration_since(sent + rtt.min());
        if self.is_large_packet(bytes) {
            self.before_losses = None;
            self.keep_alives_sent = 0;
            self.large_packet_delay = self.queueing_delay;
        }
        self.delivered_this_round += bytes;
        if sent >= self.round_start {
            self.delivered_last_round = std::mem::take(&mut self.delivered_this_round);
            self.round_start = now;
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, last: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, app_limited, last);
        self.bytes_in_flight = in_flight;
        self.is_app_limited = app_limited;
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        let shrinks = self.is_saturated() && self.is_limited_by_path();
        self.bytes_in_flight = self.bytes_in_flight.saturating_sub(lost);
        if self.last_oversized.is_some_and(|last| sent <= last) {
            return;
        }
        self.before_losses.get_or_insert_with(|| self.cubic.clone());
        if self.reduce(now, sent, is_persistent, lost) && shrinks {
            self.shrink_to_delivered(now);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        if mtu < self.mtu {
            self.last_oversized = Some(self.last_sent);
            if let Some(cubic) = self.before_losses.take() {
                self.cubic = cubic;
            }
        }
        self.cubic.on_mtu_update(mtu);
        self.mtu = mtu;
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: CongestionConfig = CongestionConfig {
        saturation_delay: Duration::from_millis(50),
        keep_alive: Duration::from_millis(200),
        idle_timeout: Duration::from_secs(6),
    };

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    /// Returns a controller whose window of ten packets is full.
    fn blocked(is_saturated: bool) -> CongestionControl {
        let mut control = CongestionControl::new(CONFIG, now(), 1_200);
        control.queueing_delay = CONFIG.keep_alive * u32::from(is_saturated);
        control.large_packet_delay = control.queueing_delay;
        control.on_sent(now(), 12_000, 9);
        control
    }

    #[test]
    fn loss_shrinks_only_a_saturated_window_to_the_delivered_bytes() {
        for (is_saturated, delivered, window) in [
            (false, 0, 8_400),
            (true, 9_000, 8_400),
            (true, 6_000, 5_880),
            (true, 0, 2_400),
        ] {
            let mut control = blocked(is_saturated);
            control.delivered_last_round = delivered;
            control.on_congestion_event(now(), control.last_sent, false, 1_200);
            assert_eq!(control.cubic.window(), window);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_opens_only_a_saturated_window_for_one_packet() {
        for (is_saturated, window) in [(false, 12_000), (true, 13_201)] {
            let mut control = blocked(is_saturated);
            tokio::time::advance(CONFIG.keep_alive).await;
            assert_eq!(control.window(), window);
            control.on_sent(now(), 1_200, 10);
            assert_eq!(control.window(), 12_000);
        }
    }
}
