//! Latency histogram in microseconds, with 16 buckets per power of two.

/// A histogram of latencies. Reported values are accurate to about 6 percent.
#[derive(Clone, Debug)]
pub struct Histogram {
    buckets: Vec<u64>,
    count: u64,
    max: u32,
}

/// Base-2 logarithm of the number of buckets per power of two.
const SUB_BITS: u32 = 4;
const BUCKETS: usize = ((u32::BITS - SUB_BITS + 1) << SUB_BITS) as usize;

impl Default for Histogram {
    fn default() -> Self {
        Self {
            buckets: vec![0; BUCKETS],
            count: 0,
            max: 0,
        }
    }
}

impl Histogram {
    /// Records one value.
    #[inline]
    pub fn record(&mut self, value_us: u32) {
        self.buckets[bucket(value_us)] += 1;
        self.count += 1;
        self.max = self.max.max(value_us);
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.buckets.iter_mut().zip(&other.buckets) {
            *mine += theirs;
        }
        self.count += other.count;
        self.max = self.max.max(other.max);
    }

    /// Returns the value at `quantile` (0 to 1), or `None` if the histogram is empty.
    pub fn percentile_us(&self, quantile: f64) -> Option<u32> {
        let rank = ((self.count as f64 * quantile).ceil() as u64).clamp(1, self.count.max(1));
        let mut below = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            below += count;
            if below >= rank {
                return Some(ceiling(bucket).min(self.max));
            }
        }
        None
    }

    /// Returns the largest recorded value.
    pub const fn max_us(&self) -> u32 {
        self.max
    }
}

/// Returns the bucket index of `value`. Small values have one bucket each; above them, each power
/// of two has the same number of buckets.
#[inline]
const fn bucket(value: u32) -> usize {
    let Some(log) = value.checked_ilog2() else {
        return 0;
    };
    if log < SUB_BITS {
        return value as usize;
    }
    let shift = log - SUB_BITS;
    (((shift + 1) << SUB_BITS) + (value >> shift) - (1 << SUB_BITS)) as usize
}

/// Returns the largest value in a bucket.
fn ceiling(bucket: usize) -> u32 {
    let (group, rest) = (bucket >> SUB_BITS, bucket & ((1 << SUB_BITS) - 1));
    let value = match group.checked_sub(1) {
        None => bucket as u64,
        Some(shift) => (((1 << SUB_BITS) + rest + 1) as u64) << shift,
    };
    let value = if group == 0 { value } else { value - 1 };
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_within_bucket_bounds() {
        for value in (0..5000).chain([65_535, 65_536, 1 << 30, u32::MAX - 1, u32::MAX]) {
            let index = bucket(value);
            assert!(value <= ceiling(index), "{value}");
            assert!(index == 0 || value > ceiling(index - 1), "{value}");
        }
        assert!(bucket(u32::MAX) < BUCKETS);
    }

    #[test]
    fn percentile_is_within_bucket_precision() {
        let mut times = Histogram::default();
        assert_eq!(times.percentile_us(0.5), None);
        for value in 1..=1000 {
            times.record(value);
        }
        let median = times.percentile_us(0.5).unwrap();
        assert!((500..=531).contains(&median), "{median}");
        assert_eq!(times.percentile_us(1.0), Some(1000));
    }
}
