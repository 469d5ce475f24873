//! [`LossMeter`], which decides from QUIC's counters whether a link keeps losing packets.
//!
//! Such a link stays up and has a short round-trip time, but congestion control leaves it a fraction of
//! its throughput. A sender sees only the loss of its own packets. The module reads no clock.

use warren_transport::PeerConnectionId;

/// A sample is extended until it has this many packets.
const SAMPLE_PACKETS_MIN: u64 = 10;
const SAMPLES: usize = 5;
/// A link becomes lossy at this loss, both overall and in all samples but one. A short outage or an
/// overflowing buffer affects fewer samples.
const LOSSY_PERCENT: u64 = 10;
/// Fewer lost packets say too little about a quiet link.
const LOST_PACKETS_MIN: u64 = 10;
/// A link recovers when its newest [`RECOVERY_SAMPLES`] together have less than this loss.
const RECOVERED_PERCENT: u64 = 2;
const RECOVERY_SAMPLES: usize = 3;

/// The recent packet loss on the way to one peer. It outlasts a link, which heavy loss may close.
#[derive(Default)]
pub(super) struct LossMeter {
    link: Option<PeerConnectionId>,
    /// The link's counters at the end of the newest sample.
    counted: Packets,
    /// The newest sample is first.
    recent: [Packets; SAMPLES],
    is_lossy: bool,
}

#[derive(Clone, Copy, Default)]
struct Packets {
    sent: u64,
    lost: u64,
}

impl LossMeter {
    /// Takes the link's counters, and returns the loss in percent if the link is lossy.
    pub(super) fn update(&mut self, link: PeerConnectionId, sent: u64, lost: u64) -> Option<u64> {
        if self.link.replace(link) != Some(link) {
            self.counted = Packets::default();
        }
        let sample = Packets {
            sent: sent.saturating_sub(self.counted.sent),
            lost: lost.saturating_sub(self.counted.lost),
        };
        if sample.sent >= SAMPLE_PACKETS_MIN {
            self.counted = Packets { sent, lost };
            self.recent.rotate_right(1);
            self.recent[0] = sample;
            self.is_lossy = self.judge();
        }
        self.is_lossy.then(|| Packets::sum(&self.recent).percent())
    }

    fn judge(&self) -> bool {
        if self.is_lossy {
            return Packets::sum(&self.recent[..RECOVERY_SAMPLES]).percent() >= RECOVERED_PERCENT;
        }
        let all = Packets::sum(&self.recent);
        let clean = self
            .recent
            .iter()
            .filter(|sample| sample.percent() < LOSSY_PERCENT);
        clean.count() <= 1 && all.percent() >= LOSSY_PERCENT && all.lost >= LOST_PACKETS_MIN
    }
}

impl Packets {
    fn sum(samples: &[Self]) -> Self {
        Self {
            sent: samples.iter().map(|sample| sample.sent).sum(),
            lost: samples.iter().map(|sample| sample.lost).sum(),
        }
    }

    /// A packet may be declared lost in a later sample than it was sent.
    fn percent(self) -> u64 {
        self.lost.min(self.sent) * 100 / self.sent.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an `x` for each interval after which the link is lossy.
    fn verdicts(sent_each: u64, losses: &[u64]) -> String {
        let (mut meter, mut sent, mut lost) = (LossMeter::default(), 0, 0);
        let update = |loss: &u64| {
            (sent, lost) = (sent + sent_each, lost + loss);
            meter
                .update(PeerConnectionId(1), sent, lost)
                .map_or('-', |_| 'x')
        };
        losses.iter().map(update).collect()
    }

    #[test]
    fn loss_adds_up_across_reconnects() {
        let mut meter = LossMeter::default();
        let losses = [1, 2, 3, 4].map(|link| meter.update(PeerConnectionId(link), 100, 60));
        assert_eq!(losses, [None, None, None, Some(60)]);
    }

    #[test]
    fn sustained_loss_counts_until_it_has_nearly_ended() {
        assert_eq!(
            verdicts(100, &[30, 30, 5, 30, 30, 5, 5, 5, 1, 1, 1]),
            "----xxxxxx-"
        );
        assert_eq!(verdicts(5, &[2; 8]), "-------x");
    }

    #[test]
    fn short_outage_and_light_loss_do_not_count() {
        assert_eq!(verdicts(100, &[0, 50, 100, 150, 0, 0]), "------");
        assert_eq!(verdicts(100, &[9; 6]), "------");
        assert_eq!(verdicts(10, &[1; 6]), "------");
    }
}
