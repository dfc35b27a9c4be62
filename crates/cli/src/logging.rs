//! Log setup. Under journald a line starts with its priority (`sd-daemon(3)`) and has no timestamp.
//!
//! Lines go to stderr there too: journald's own socket would keep an agent waiting when it is full.

use std::io::Write;
use std::sync::OnceLock;

use guard::log::{JsonEntry, LossyLog};
use host_config::LogSection;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

/// The `source` of this process's JSON entries.
static SOURCE: OnceLock<&str> = OnceLock::new();

/// Applies the `[log]` section to this process, before or after its log is set up.
pub fn configure(source: &'static str, section: &LogSection) {
    let _ = SOURCE.set(source);
    guard::log::configure(section.stdout, section.format == host_config::LogFormat::Json);
}

/// The log settings of a standalone proxy, which has no `[log]` section.
pub fn from_environment() -> anyhow::Result<LogSection> {
    let is_set = |name: &str, off: &str, on: &str| -> anyhow::Result<bool> {
        let value = std::env::var(name).unwrap_or_default();
        anyhow::ensure!(["", off, on].contains(&value.as_str()), "TAN0089: {name} must be '{off}' or '{on}'");
        Ok(value == on)
    };
    let json = is_set("TANIST_LOG_FORMAT", "text", "json")?;
    let format = if json { host_config::LogFormat::Json } else { host_config::LogFormat::Text };
    Ok(LogSection { stdout: is_set("TANIST_LOG_STDOUT", "false", "true")?, format, ..LogSection::default() })
}

/// Reports the error that ends this process.
pub fn fatal(why: &anyhow::Error) {
    if guard::log::is_json() || guard::log::is_stdout() {
        guard::log::write_entry(JsonEntry { message: format!("{why:#}"), ..entry("error") });
    } else {
        eprintln!("error {why:#}");
    }
}

/// Logs through the guard. A blocked log must neither end nor delay the agent.
pub fn log_to_guard() {
    guard::log::keep_recent();
    let log = tracing_subscriber::fmt::layer().with_writer(|| LossyLog).with_ansi(false);
    let log = log.log_internal_errors(false).event_format(LogFormat).with_filter(log_filter());
    tracing_subscriber::registry().with(log).init();
}

/// Logs to stderr, for the long-running commands other than the agent. With `log.stdout`, it logs as the agent does.
pub fn log_to_stderr() {
    let writer = || -> Box<dyn Write> {
        if guard::log::is_stdout() { Box::new(LossyLog) } else { Box::new(std::io::stderr()) }
    };
    let log = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false);
    tracing_subscriber::registry().with(log.event_format(LogFormat).with_filter(log_filter())).init();
}

/// The filter from `$TANIST_LOG`, such as `warn` or `info,store=debug`. The default is `info`.
fn log_filter() -> Targets {
    let info = Targets::new().with_default(LevelFilter::INFO);
    std::env::var("TANIST_LOG").ok().and_then(|text| parse_filter(&text)).unwrap_or(info)
}

/// Parses a log filter. `neighbours` is accepted as the name that the `integrations` crate had in earlier
/// releases.
fn parse_filter(text: &str) -> Option<Targets> {
    text.replace("neighbours", "integrations").parse().ok()
}

/// Uses tracing's default format, unless JSON is configured or stderr is the journal.
struct LogFormat;

impl<S, N> FormatEvent<S, N> for LogFormat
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
        if guard::log::is_json() {
            return to.write_str(&json_line(event));
        }
        if !event.metadata().target().starts_with("proxy") {
            return write(context, to, event);
        }
        // Escape the proxy's lines, which can contain client-supplied names, even inside server error
        // messages.
        let mut line = String::new();
        write(context, Writer::new(&mut line), event)?;
        writeln!(to, "{}", escaped(line.strip_suffix('\n').unwrap_or(&line)))
    }
}

fn entry(level: &str) -> JsonEntry<'_> {
    JsonEntry { level, source: SOURCE.get().copied().unwrap_or_default(), ..JsonEntry::default() }
}

fn json_line(event: &Event<'_>) -> String {
    let level = event.metadata().level().as_str().to_ascii_lowercase();
    let mut visitor = JsonVisitor(entry(&level));
    event.record(&mut visitor);
    visitor.0.into_line()
}

struct JsonVisitor<'a>(JsonEntry<'a>);

impl tracing::field::Visit for JsonVisitor<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.0.message = value.to_string();
        } else {
            self.0.fields.insert(field.name(), value.to_string());
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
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

/// Escapes control characters and line separators, which could forge a log line or control a terminal.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filter_accepts_the_former_crate_name() {
        let filter = parse_filter("warn,neighbours=debug").unwrap();
        assert!(filter.would_enable("integrations::dns", &tracing::Level::DEBUG));
        assert!(!filter.would_enable("store", &tracing::Level::INFO));
    }
}
