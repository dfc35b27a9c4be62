//! Ends the agent, so that the guard starts a new one.

/// The log is written by another thread, and its last line usually gives the reason.
pub fn restart_agent() -> ! {
    guard::log::wait_until_written();
    std::process::exit(0)
}
