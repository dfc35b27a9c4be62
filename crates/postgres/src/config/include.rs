//! Keeps `postgresql.conf` and ALTER SYSTEM from overriding the settings that Tanist manages.
//!
//! Lines for other settings are never changed.

use os::{RunAs, durable};

use crate::config::parameters;
use crate::error::Result;
use crate::layout::{MAIN_CONF, NodeDir};

/// Makes `include 'tanist.conf'` the last line of `postgresql.conf`. Returns
/// whether the file changed.
pub fn include_ours_last(dir: &NodeDir, owner: RunAs) -> Result<bool> {
    let path = dir.conf("postgresql.conf");
    let text = durable::text_if_exists(&path)?;
    let appended = appended_names(&text);
    if !appended.is_empty() {
        tracing::warn!(
            "postgresql.conf was edited to set {}. Tanist's settings take precedence, and other members lack the \
             edit; use 'tanist settings set' instead",
            appended.join(", ")
        );
    }
    Ok(durable::replace_if_changed(&path, with_include_last(&text).as_bytes(), owner)?)
}

/// Returns the text of `postgresql.conf` if it lacks `include 'tanist.conf'` or overrides a managed setting
/// after that line. An empty file is ignored, on the assumption that it is being written.
pub fn overriding_text(dir: &NodeDir) -> Result<Option<String>> {
    let text = durable::text_if_exists(&dir.conf("postgresql.conf"))?;
    Ok((overrules(&text) && dir.conf(MAIN_CONF).exists()).then_some(text))
}

fn overrules(text: &str) -> bool {
    let last = text.lines().rfind(|line| parameters::is_ever_forced(name_in(line)));
    !text.is_empty() && last.is_none_or(|line| line.trim() != our_line())
}

/// The settings that follow the include of `tanist.conf`, which only an edit by hand puts there.
fn appended_names(text: &str) -> Vec<&str> {
    let include = our_line();
    let after = text.lines().skip_while(|line| line.trim() != include).filter(|line| line.trim() != include);
    after.map(name_in).filter(|name| !name.is_empty()).collect()
}

fn our_line() -> String {
    format!("include '{MAIN_CONF}'")
}

fn with_include_last(text: &str) -> String {
    let include = our_line();
    let mut kept: String =
        text.lines().filter(|line| line.trim() != include).map(|line| format!("{line}\n")).collect();
    kept.push_str(&include);
    kept.push('\n');
    kept
}

/// Removes managed settings from `postgresql.auto.conf`. Returns whether there were any.
///
/// The server may rewrite the file concurrently. Both writes are atomic, so at worst an ALTER SYSTEM is lost.
pub fn strip_overrides(dir: &NodeDir, owner: RunAs) -> Result<bool> {
    let path = dir.conf("postgresql.auto.conf");
    let text = durable::text_if_exists(&path)?;
    let kept = without_owned(&text);
    if kept == text {
        return Ok(false);
    }
    tracing::warn!("removed ALTER SYSTEM overrides of settings that Tanist manages");
    Ok(durable::replace_if_changed(&path, kept.as_bytes(), owner)?)
}

/// The value that ALTER SYSTEM has given to `name`, which must be a setting whose values are single words.
pub fn altered_value(dir: &NodeDir, name: &str) -> Result<Option<String>> {
    Ok(last_word_for(&durable::text_if_exists(&dir.conf("postgresql.auto.conf"))?, name).map(String::from))
}

/// Those of `names` that `postgresql.auto.conf` sets.
pub fn altered_among<'a>(dir: &NodeDir, names: impl IntoIterator<Item = &'a String>) -> Result<Vec<String>> {
    let text = durable::text_if_exists(&dir.conf("postgresql.auto.conf"))?;
    let is_set = |name: &&String| text.lines().any(|line| name_in(line).eq_ignore_ascii_case(name));
    Ok(names.into_iter().filter(is_set).cloned().collect())
}

fn last_word_for<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let line = text.lines().rfind(|line| name_in(line).eq_ignore_ascii_case(name))?;
    line.split([' ', '\t', '=', '\'', '#']).filter(|word| !word.is_empty()).nth(1)
}

fn without_owned(text: &str) -> String {
    text.lines()
        .filter(|line| !parameters::is_ever_forced(name_in(line)))
        .map(|line| format!("{line}\n"))
        .collect()
}

/// The setting that a line is about; "" for a comment or an empty line.
fn name_in(line: &str) -> &str {
    let line = line.trim_start();
    let end = line.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == '.')).unwrap_or(line.len());
    line.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tanist_conf_is_included_once_on_the_last_line() {
        let once = with_include_last("port = 1\n");
        assert_eq!(once, "port = 1\ninclude 'tanist.conf'\n");
        assert_eq!(with_include_last(&once), once);
        let appended = format!("{once}fsync = off\n");
        assert_eq!(with_include_last(&appended), "port = 1\nfsync = off\ninclude 'tanist.conf'\n");
        assert_eq!(with_include_last("port = 1"), "port = 1\ninclude 'tanist.conf'\n");
    }

    #[test]
    fn only_settings_after_the_include_count_as_appended() {
        let ours = with_include_last("max_connections = 100\n");
        assert!(appended_names(&ours).is_empty() && appended_names("max_connections = 100\n").is_empty());
        assert_eq!(appended_names(&format!("{ours}# port = 1\n\n work_mem = 64\n")), ["work_mem"]);
    }

    #[test]
    fn managed_setting_or_include_after_ours_counts_as_an_override() {
        let ours = with_include_last("synchronous_standby_names = ''\n");
        let behind = ["", "work_mem = 64", "# port = 1", "Synchronous_Standby_Names=''", "include_dir 'd'"];
        assert_eq!(behind.map(|line| overrules(&format!("{ours}{line}"))), [false, false, false, true, true]);
        assert_eq!(["work_mem = 64", ""].map(overrules), [true, false]);
    }

    #[test]
    fn the_last_line_for_a_setting_gives_its_value() {
        for line in ["wal_level = 'logical'", " WAL_LEVEL\tlogical# for exports\r", "wal_level=logical"] {
            let text = format!("wal_level = replica\n{line}\n# wal_level = minimal\n");
            assert_eq!(last_word_for(&text, "wal_level"), Some("logical"), "{line}");
        }
        assert_eq!(last_word_for("wal_level_x = 1", "wal_level"), None);
    }

    #[test]
    fn only_tanist_managed_settings_are_removed_from_auto_conf() {
        let text = "# comment about primary_conninfo\nwork_mem = '8MB'\nprimary_conninfo = 'host=x'\n\
                    Synchronous_Standby_Names=''\n  port 1\nreport_x.port = '1'\nwal_receiver_timeout = 0\n";
        assert_eq!(
            without_owned(text),
            "# comment about primary_conninfo\nwork_mem = '8MB'\nreport_x.port = '1'\n"
        );
    }
}
