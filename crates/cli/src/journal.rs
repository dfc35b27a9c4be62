//! Log lines as journald wants them: the priority first (`sd-daemon(3)`), and no time, as it has its own.
//!
//! They go by stderr like all others: journald's own socket would keep an agent waiting when it is full.

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The usual lines, unless stderr is the journal.
pub struct Lines;

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        if !postgres::guard::log::is_journal() {
            return Format::default().format_event(context, to, event);
        }
        to.write_str(match *event.metadata().level() {
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        })?;
        Format::default().without_time().format_event(context, to, event)
    }
}
