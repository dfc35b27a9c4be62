//! The activity section of `top`, which takes the place of the history: blockers, transactions and costly statements.

use std::time::Duration;

use api::proxies::clients::{ClientList, ClientSession};
use api::{Client, endpoints};
use ratatui::text::Line;

use super::line::{ACCENT, FAINT, LineExt, PLAIN, STRONG, paragraph, styled};
use crate::output::activity::{WORK_HEADING, costliest, printable, work_cells};
use crate::output::table;

/// Each request logs in to every server, so it is repeated less often than the others, and only while it is shown.
const INTERVAL: Duration = Duration::from_secs(3);
const PARAGRAPH_LINES_MAX: usize = 5;

/// The list, or the text to show instead.
pub type Activity = Result<ClientList, String>;

pub async fn fetch(client: &Client) -> Activity {
    client.call(endpoints::show_activity()).await.map_err(|why| format!("{why}."))
}

pub async fn fetch_again(client: Client) -> Activity {
    tokio::time::sleep(INTERVAL).await;
    fetch(&client).await
}

/// Returns a heading and as many lines as fit, after skipping `scroll` of them.
pub fn rows(activity: &Activity, scroll: usize, width: usize, lines_max: usize) -> Vec<Line<'static>> {
    let all = lines(activity, width);
    let room = lines_max.saturating_sub(1);
    let first = scroll.min(all.len().saturating_sub(room));
    let mut heading = styled(" Open transactions", ACCENT);
    if all.len() > room {
        heading = heading.align_right(
            &format!("lines {}-{} of {} ", first + 1, first + room, all.len()),
            width,
            FAINT,
        );
    }
    [heading].into_iter().chain(all.into_iter().skip(first)).take(lines_max).collect()
}

pub fn lines(activity: &Activity, width: usize) -> Vec<Line<'static>> {
    let list = match activity {
        Ok(list) => list,
        Err(why) => return paragraph(why, width, PARAGRAPH_LINES_MAX, PLAIN),
    };
    let mut lines = Vec::new();
    for blocker in &list.blockers {
        lines.extend(paragraph(&blocker.words, width, PARAGRAPH_LINES_MAX, STRONG));
    }
    for host in &list.unreachable {
        lines.extend(paragraph(&format!("No result from {}: {}", host.name, host.error), width, 1, FAINT));
    }
    let mut rows: Vec<Vec<String>> =
        vec![["role"].into_iter().chain(WORK_HEADING).map(String::from).collect()];
    rows.extend(list.clients.iter().map(row));
    let mut text = if list.clients.is_empty() { "None.".to_string() } else { table(&rows) };
    if list.omitted > 0 {
        text += &format!("\n{} newer ones are not shown.", list.omitted);
    }
    for line in text.lines().chain(costliest(&list.costliest).iter().map(String::as_str)) {
        lines.push(styled(&format!(" {line}"), PLAIN));
    }
    lines
}

fn row(client: &ClientSession) -> Vec<String> {
    [client.role.clone()].iter().chain(&work_cells(client)).map(|cell| printable(cell)).collect()
}
