//! The warning by which a member reports that PostgreSQL has far more work than CPU time.

use alloc::format;

use crate::report::ServerReport;

const CODE: &str = "TAN0511";

impl ServerReport {
    /// Whether the server is slow because its own processes compete for the CPU. A timeout then proves no fault.
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        self.warnings.iter().any(|warning| warning.starts_with(CODE))
    }

    /// Adds that warning, or removes it.
    pub fn set_overloaded(&mut self, overloaded: bool) {
        self.warnings.retain(|warning| !warning.starts_with(CODE));
        if overloaded {
            self.warnings.push(format!(
                "{CODE}: PostgreSQL responds slowly because its processes are waiting for a CPU. Run fewer \
                 queries at a time, add CPUs or raise the CPU limit"
            ));
        }
    }
}
