//! The result of a run.

use std::fmt;

use proffer_simulate::{Finding, Kind, State};

/// The variable that selects one seed, and has its whole trace printed.
pub(crate) const SEED_VARIABLE: &str = "PROFFER_SEED";
/// Findings of one kind that are printed.
const SHOWN: usize = 3;

/// What one seed showed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The seed that repeats the run.
    pub seed: u64,
    /// The scheduler's mistakes.
    pub findings: Vec<Finding>,
    /// Faults, and starts and ends of tasks and schedulers, each with its virtual time in seconds.
    pub trace: Vec<String>,
    /// The cluster at the end.
    pub state: State,
}

impl Report {
    /// Whether there is a finding of this kind.
    pub fn has(&self, kind: Kind) -> bool {
        self.findings.iter().any(|finding| finding.kind == kind)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {} findings", self.seed, self.findings.len())?;
        for same in self.findings.chunk_by(|a, b| a.kind == b.kind) {
            same.iter().take(SHOWN).try_for_each(|finding| writeln!(f, "  {finding}"))?;
            if same.len() > SHOWN {
                writeln!(f, "  and {} more of this kind", same.len() - SHOWN)?;
            }
        }
        write!(f, "To repeat it with a trace, run the test with {SEED_VARIABLE}={}", self.seed)
    }
}
