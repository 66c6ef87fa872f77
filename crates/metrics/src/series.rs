//! The usage of one host or container during the last hour, in bounded memory.

use std::collections::VecDeque;

/// Period that is kept, in milliseconds.
pub const KEPT_MS: i64 = 3_600_000;
/// Points of one series. Beyond that, the oldest short ones are merged.
const MAX_POINTS: usize = 200;
/// Longest span of a merged point. An hour has fewer than [`MAX_POINTS`] that cannot be merged.
const MAX_MERGED_MS: u32 = 40_000;
/// Longest time between two readings. After a longer one, nothing is known about the time between.
const MAX_GAP_MS: i64 = 90_000;

/// Counters: nanoseconds of processor time, bytes of memory in use, and bytes received, sent, read and written.
pub type Totals = [u64; 6];
/// Thousandths of a core, bytes of memory, and the other counters per second.
pub type Rates = [f32; 6];

/// Averages of the time before `end`.
#[derive(Debug, Clone, Copy)]
struct Point {
    end: i64,
    span_ms: u32,
    rates: Rates,
}

/// Usage over time. Times are milliseconds of a clock that does not jump.
#[derive(Debug, Default)]
pub struct Series {
    points: VecDeque<Point>,
    last: Option<(i64, Totals)>,
}

impl Series {
    /// Adds a reading.
    pub fn add(&mut self, time: i64, totals: Totals) {
        let before = self.last.replace((time, totals));
        let Some((since, before)) =
            before.filter(|(since, _)| (1..=MAX_GAP_MS).contains(&(time - since)))
        else {
            return;
        };
        let span_ms = u32::try_from(time - since).unwrap_or(u32::MAX);
        let rates = std::array::from_fn(|i| {
            // A container that has started again counts from zero.
            let growth = totals[i].checked_sub(before[i]).unwrap_or(totals[i]) as f32;
            match i {
                0 => growth / 1000.0 / span_ms as f32,
                1 => totals[i] as f32,
                _ => growth * 1000.0 / span_ms as f32,
            }
        });
        while self
            .points
            .front()
            .is_some_and(|point| point.end < time - KEPT_MS)
        {
            self.points.pop_front();
        }
        if self.points.len() >= MAX_POINTS {
            self.merge_oldest();
        }
        self.points.push_back(Point {
            end: time,
            span_ms,
            rates,
        });
    }

    fn merge_oldest(&mut self) {
        let mut pairs = self.points.iter().zip(self.points.iter().skip(1));
        let first = pairs.position(|(one, next)| {
            one.span_ms + next.span_ms <= MAX_MERGED_MS
                && next.end - one.end == i64::from(next.span_ms)
        });
        let removed = self.points.remove(first.unwrap_or(0));
        if let Some((one, next)) = removed.zip(first.and_then(|i| self.points.get_mut(i))) {
            next.span_ms += one.span_ms;
            let share = one.span_ms as f32 / next.span_ms as f32;
            next.rates =
                std::array::from_fn(|i| next.rates[i] + (one.rates[i] - next.rates[i]) * share);
        }
    }

    /// Time of the last reading.
    #[must_use]
    pub fn last_time(&self) -> Option<i64> {
        self.last.map(|(time, _)| time)
    }

    /// The usage at a time, if it is known.
    #[must_use]
    pub fn at(&self, time: i64) -> Option<Rates> {
        let point = self
            .points
            .get(self.points.partition_point(|point| point.end < time))?;
        (point.end - i64::from(point.span_ms) < time).then_some(point.rates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_become_rates() {
        let mut series = Series::default();
        series.add(0, [0, 7, 100, 0, 0, 0]);
        series.add(2000, [1_000_000_000, 9, 300, 0, 0, 0]);
        series.add(4000, [2_000_000, 5, 50, 0, 0, 0]);
        series.add(400_000, [0; 6]);
        assert_eq!(series.at(1), Some([500.0, 9.0, 100.0, 0.0, 0.0, 0.0]));
        assert_eq!(series.at(4000), Some([1.0, 5.0, 25.0, 0.0, 0.0, 0.0]));
        assert_eq!(
            [series.at(0), series.at(4001), series.at(400_000)],
            [None; 3]
        );
    }

    #[test]
    fn the_whole_hour_is_kept_in_few_points_at_any_interval() {
        for interval in [1000, 5000, 21_000, 30_000] {
            let mut series = Series::default();
            let end = 3 * KEPT_MS / interval * interval;
            for time in (0..=end).step_by(interval as usize) {
                series.add(time, [0, 0, time.unsigned_abs(), 0, 0, 0]);
            }
            assert!(series.points.len() <= MAX_POINTS, "{interval}");
            let received = |time| series.at(time).map(|rates| rates[2].round());
            assert!(
                (end - KEPT_MS..=end)
                    .step_by(997)
                    .all(|time| received(time) == Some(1000.0)),
                "{interval}"
            );
            assert_eq!(received(end - KEPT_MS - 120_000), None);
        }
    }
}
