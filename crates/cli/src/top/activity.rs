//! The activity section of `top`, which takes the place of the history: blockers, transactions and costly statements.

use std::time::Duration;

use api::proxies::clients::{ClientList, ClientSession};
use api::{Client, endpoints};
use ratatui::text::Line;

use super::line::{ACCENT, FAINT, PLAIN, STRONG, paragraph, styled};
use crate::output::activity::{WORK_HEADING, costliest, printable, work_cells};
use crate::output::table;

/// Each request logs in to every server, so it is repeated less often than the others, and only while it is shown.
const INTERVAL: Duration = Duration::from_secs(3);
const BLOCKERS_MAX: usize = 2;

/// The list, or the text to show instead.
pub type Activity = Result<ClientList, String>;

pub async fn fetch(client: &Client) -> Activity {
    client.call(endpoints::show_activity()).await.map_err(|why| format!("{why}."))
}

pub async fn fetch_again(client: Client) -> Activity {
    tokio::time::sleep(INTERVAL).await;
    fetch(&client).await
}

/// Returns a heading and at most `lines_max` lines in all.
pub fn rows(activity: &Activity, width: usize, lines_max: usize) -> Vec<Line<'static>> {
    let mut lines = vec![styled(" Open transactions", ACCENT)];
    match activity {
        Ok(list) => lines.extend(describe(list, width, lines_max.saturating_sub(1))),
        Err(why) => lines.extend(paragraph(why, width, lines_max, PLAIN)),
    }
    lines.truncate(lines_max);
    lines
}

fn describe(list: &ClientList, width: usize, room: usize) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for blocker in list.blockers.iter().take(BLOCKERS_MAX) {
        lines.extend(paragraph(&blocker.words, width, 3, STRONG));
    }
    for host in &list.unreachable {
        lines.extend(paragraph(&format!("No result from {}: {}", host.name, host.error), width, 1, FAINT));
    }
    let costliest = costliest(&list.costliest);
    // The transactions leave up to half of the room to the statements.
    let left = room.saturating_sub(lines.len());
    let shown = left.saturating_sub(costliest.len().min(left / 2)).saturating_sub(1).max(1);
    let mut rows: Vec<Vec<String>> =
        vec![["role"].into_iter().chain(WORK_HEADING).map(String::from).collect()];
    rows.extend(list.clients.iter().take(shown).map(row));
    let transactions = if list.clients.is_empty() { "None.".to_string() } else { table(&rows) };
    for line in transactions.lines().chain(costliest.iter().map(String::as_str)) {
        lines.push(styled(&format!(" {line}"), PLAIN));
    }
    lines
}

fn row(client: &ClientSession) -> Vec<String> {
    [client.role.clone()].iter().chain(&work_cells(client)).map(|cell| printable(cell)).collect()
}
