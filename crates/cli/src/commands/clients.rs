//! `clients`: lists and disconnects the clients of all proxies and servers.

use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use api::endpoints;
use api::proxies::clients::{ClientFilter, ClientList, ClientSession, ServerProcess, UnreachableHost};
use api::units::span;
use itertools::Itertools as _;

use crate::globals::Globals;
use crate::output;

const FOUND: &str = "Found";

#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Select the clients of this role.
    #[arg(long, global = true)]
    role: Option<String>,
    /// Select the clients of this database.
    #[arg(long, global = true)]
    database: Option<String>,
    /// Select the clients with this IP address, or in this network.
    #[arg(long, global = true)]
    address: Option<String>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Disconnect the clients that --role, --database and --address select.
    ///
    /// Their open transactions are rolled back. The exit status is 1 if a proxy or a member could not be reached.
    Disconnect,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let filter = ClientFilter {
        role: args.role.clone(),
        database: args.database.clone(),
        address: args.address.clone(),
    };
    filter.check().map_err(|why| anyhow!("TAN0616: {why}. Nothing was changed"))?;
    let client = globals.client()?;
    let Some(Command::Disconnect) = args.command else {
        let list = client.call(endpoints::search_clients(&filter)).await?;
        return output::finish(globals.json, &list, &describe(&list, FOUND));
    };
    if filter == ClientFilter::default() {
        bail!("TAN0616: no clients are selected. Use --role, --database or --address");
    }
    globals.confirm(&format!("All clients of {filter} will be disconnected"))?;
    let list = client.call(endpoints::disconnect_clients(&filter)).await?;
    output::finish(globals.json, &list, &describe(&list, "Disconnected"))?;
    if !list.unreachable.is_empty() {
        let places = list.unreachable.iter().map(|host| format!("{} {}", host.kind, host.name)).join(", ");
        bail!(
            "TAN0860: clients may remain on {places}. Stop what cannot be reached, or repeat the command when it is back"
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(list: &ClientList, verb: &str) -> String {
    let mut lines = Vec::new();
    if !list.clients.is_empty() {
        let heading = [
            "role",
            "database",
            "address",
            "application",
            "proxy",
            "state",
            "pin",
            "server process",
            "age",
            "wait",
        ];
        let mut rows = vec![heading.map(String::from).to_vec()];
        rows.extend(list.clients.iter().map(row));
        lines.push(output::table(&rows));
    }
    lines.push(match (list.clients.len() + list.omitted, list.omitted) {
        (0, _) => "No client matches.".into(),
        (1, _) => format!("{verb} 1 client."),
        (count, 0) => format!("{verb} {count} clients."),
        (count, omitted) => format!("{verb} {count} clients, of which {omitted} are not listed."),
    });
    for (ServerProcess { server, pid }, count) in list.root_blockers().into_iter().filter(|_| verb == FOUND) {
        let sessions = if count == 1 { "1 session".into() } else { format!("{count} sessions") };
        lines.push(match pid {
            0 => format!("A prepared transaction on {server} blocks {sessions}. See pg_prepared_xacts there."),
            _ => format!("Process {pid} on {server} blocks {sessions}. To end it, run there: SELECT pg_terminate_backend({pid})"),
        });
    }
    for UnreachableHost { kind, name, error } in &list.unreachable {
        lines.push(format!("No result from {kind} {name}: {}", printable(error)));
    }
    lines.join("\n")
}

fn row(client: &ClientSession) -> Vec<String> {
    let address = client.address.map_or("[local]".into(), |address| address.to_string());
    let proxy = client.proxy.as_deref().unwrap_or("(direct)");
    let process = client
        .backend
        .as_ref()
        .map_or(String::new(), |process| format!("{} on {}", process.pid, process.server));
    let age = client.work.as_ref().map(|work| span(work.age_s * 1000)).unwrap_or_default();
    let mut wait = client.work.as_ref().and_then(|work| work.wait.clone()).unwrap_or_default();
    if let Some(work) = client.work.as_ref().filter(|work| !work.blocked_by.is_empty()) {
        wait += &format!(", blocked by {}", work.blocked_by.iter().take(3).join(" "));
    }
    let cells: [&str; 10] = [
        &client.role,
        &client.database,
        &address,
        &client.application,
        proxy,
        &client.state,
        &client.pins.join(", "),
        &process,
        &age,
        &wait,
    ];
    cells.map(printable).to_vec()
}

/// Clients choose these names, so they must not control the terminal.
fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if "\\'\"".contains(c) { c.to_string() } else { c.escape_debug().to_string() })
        .collect()
}
