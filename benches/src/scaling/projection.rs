//! Amdahl's law, fitted to the instructions of the busiest core.

/// The busiest of n cores runs `serial + parallel / n` instructions for each of the node's
/// operations. Work that every core repeats counts as serial too.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Fit {
    serial: f64,
    parallel: f64,
}

impl Fit {
    /// A least-squares fit to `(cores, instructions of the busiest)`. `None` without two different
    /// core counts.
    pub fn of(points: &[(u16, f64)]) -> Option<Self> {
        // Multiplied by n, the model is a line.
        let line = points
            .iter()
            .map(|(n, y)| (f64::from(*n), f64::from(*n) * y));
        let count = points.len() as f64;
        let mean_n = line.clone().map(|(n, _)| n).sum::<f64>() / count;
        let mean_y = line.clone().map(|(_, y)| y).sum::<f64>() / count;
        let spread: f64 = line.clone().map(|(n, _)| (n - mean_n).powi(2)).sum();
        let rise: f64 = line.map(|(n, y)| (n - mean_n) * (y - mean_y)).sum();
        let serial = (spread > 0.0).then(|| (rise / spread).max(0.0))?;
        let parallel = (mean_y - serial * mean_n).max(0.0);
        Some(Self { serial, parallel })
    }

    pub fn serial_share(self) -> f64 {
        self.serial / (self.serial + self.parallel)
    }

    pub fn busiest(self, cores: u16) -> f64 {
        self.serial + self.parallel / f64::from(cores)
    }
}

#[cfg(test)]
mod checks {
    use super::Fit;

    #[test]
    fn serial_share_is_found_from_the_busiest_core() {
        let fit = Fit::of(&[(2, 550.0), (4, 325.0), (10, 190.0)]).expect("three counts");
        assert!((fit.serial_share() - 0.1).abs() < 1e-9, "{fit:?}");
        assert!((fit.busiest(100) - 109.0).abs() < 1e-9, "{fit:?}");
    }

    #[test]
    fn one_core_count_allows_no_projection() {
        assert_eq!(Fit::of(&[(4, 10.0)]), None);
        assert_eq!(Fit::of(&[]), None);
    }
}
