//! Fixtures that the tests of several crates share. A fixture that fails panics, which fails the test.
//!
//! | variable | meaning |
//! |---|---|
//! | `TANIST_TEST_PG_BIN` | PostgreSQL's `bin` directory; by default, that of the newest installed version |
//! | `TANIST_TEST_DATA_DIR` | where servers and clusters keep their data; by default `/var/tmp` |
//! | `TANIST_REQUIRE_ALL` | if set, a test that would be skipped fails |

mod environment;
mod ports;
mod server;
mod shared_memory;
mod wait;

pub use environment::{data_dir, pg_bin, pg_bin_from, skip, temp_dir, temp_dir_on_disk};
pub use ports::{free_port, reserve_ports};
pub use server::{Server, initdb, pg_command, pg_major, run, run_ok};
pub use shared_memory::{SegmentTracker, remove_stamp_records};
pub use wait::{WAIT_TIMEOUT, wait_until, wait_until_within};
