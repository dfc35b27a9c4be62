//! Fuzz targets for the parsers that are written here and not taken from a library.
//!
//! A target panics if its parser does, or if the result breaks a rule. The files in `inputs/NAME` are the seeds of
//! target `NAME` and the inputs that once failed; the test runs them all.
#![forbid(unsafe_code)]

mod protocol;
mod text;
mod wal;

/// Feeds one input to a parser.
pub type Target = fn(&[u8]);

/// Every target, by name.
pub const TARGETS: [(&str, Target); 5] = [
    ("wire", protocol::wire),
    ("sql", text::sql),
    ("wal", wal::walk),
    ("ini", text::ini),
    ("hba", text::hba),
];

#[cfg(test)]
mod tests {
    #[test]
    fn seeds_and_earlier_findings_pass() {
        for (name, target) in super::TARGETS {
            let inputs = std::fs::read_dir(format!("{}/inputs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let inputs: Vec<_> = inputs.map(|entry| entry.unwrap().path()).collect();
            assert!(!inputs.is_empty(), "{name} has no seed");
            for path in inputs {
                let input = std::fs::read(&path).unwrap();
                assert!(std::panic::catch_unwind(|| target(&input)).is_ok(), "{}", path.display());
            }
        }
    }
}
