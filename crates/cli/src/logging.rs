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
        if !event.metadata().target().starts_with("proxy") {
            return write(context, to, event);
        }
        // The proxy logs names that its clients choose, also within a server's error messages.
        let mut line = String::new();
        write(context, Writer::new(&mut line), event)?;
        writeln!(to, "{}", escaped(line.strip_suffix('\n').unwrap_or(&line)))
    }
}

fn write<S, N>(context: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> std::fmt::Result
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    if !guard::log::is_journal() {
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

/// Escapes what could end a line or control a terminal.
fn escaped(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}
