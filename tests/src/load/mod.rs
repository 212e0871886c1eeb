//! Load for benchmarks of the masters: agents that only pretend to run tasks, and frameworks that launch them. Both use the
//! real protocol over loopback.

mod agents;
mod fleet;
mod frameworks;
mod secure;
mod usage;

pub use fleet::{Fleet, Shape, serve_if_started_by_fleet};
pub use frameworks::{Job, Launcher};
pub use secure::{Keys, secure};
pub use usage::Usage;

/// The value below which this fraction of `values` lies; 0 if there are none.
pub fn percentile(values: &mut [f64], fraction: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let place = (values.len() as f64 * fraction) as usize;
    values.get(place).or_else(|| values.last()).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::percentile;

    #[test]
    fn percentiles_are_values_of_the_sample() {
        let mut values: Vec<f64> = (0..200).rev().map(f64::from).collect();
        let found = [0.5, 0.99, 1.0].map(|fraction| percentile(&mut values, fraction) as u32);
        assert_eq!(found, [100, 198, 199]);
    }
}
