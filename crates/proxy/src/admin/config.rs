//! SHOW CONFIG.

use super::set::is_changeable;
use super::table::{Column, ColumnType, Row};
use crate::base::stats::STATS_PERIOD;
use crate::config::Config;
use crate::config::settings::schema::value::Value;
use crate::config::settings::schema::{self, order};

pub const COLUMNS: [Column; 4] = [
    ("key", ColumnType::Text),
    ("value", ColumnType::Text),
    ("default", ColumnType::Text),
    ("changeable", ColumnType::Text),
];

/// One row for each setting, and whether SET can change it.
#[must_use]
pub fn rows(config: &Config) -> Vec<Row> {
    let defaults = Config::default();
    let period = STATS_PERIOD.show("");
    let mut rows = vec![("stats_period", period.clone(), period)];
    for setting in schema::all() {
        if setting.is_shown {
            rows.push((setting.console_name(), config.show(&setting.key), defaults.show(&setting.key)));
        }
        rows.extend(setting.derived.iter().map(|(name, derive)| (*name, derive(config), derive(&defaults))));
    }
    rows.sort_by_key(|(name, ..)| order::rank(order::SHOW, name));
    let row = |(name, value, default): (&str, String, String)| {
        let changeable = if is_changeable(name) { "yes" } else { "no" };
        vec![name.into(), value.into(), default.into(), changeable.into()]
    };
    rows.into_iter().map(row).collect()
}
