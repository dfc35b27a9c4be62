//! Keeps the generated pages of `docs/reference` in step with the code.
//!
//! The crate that owns a subject renders its page in a test named `reference_page_is_current`. The test fails if the
//! committed page differs; `make docs` runs the same tests to write the pages.

use std::path::Path;
use std::{env, fs};

const NOTICE: &str = "<!-- Generated from the source code by `make docs`. Do not edit. -->";

/// Compares `docs/reference/NAME` with `text`, or writes it if `TANIST_WRITE_DOCS` is set.
///
/// # Panics
/// If the page is out of date or cannot be written.
#[track_caller]
pub fn check(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
    let page = format!("{NOTICE}\n\n{}\n", text.trim());
    if fs::read_to_string(&path).is_ok_and(|committed| committed == page) {
        return;
    }
    assert!(
        env::var_os("TANIST_WRITE_DOCS").is_some(),
        "docs/reference/{name} is out of date: run `make docs`"
    );
    fs::write(&path, page).expect("the checkout is writable");
}

/// Puts `text` on one line and escapes it for a cell of a Markdown table.
#[must_use]
pub fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}
