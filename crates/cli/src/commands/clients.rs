//! `clients`: lists and disconnects the clients of all proxies and servers.

use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use api::endpoints;
use api::proxies::clients::{ClientFilter, ClientList, ClientSession, UnreachableHost};
use itertools::Itertools as _;

use crate::globals::Globals;
use crate::output;
use crate::output::activity::{WORK_HEADING, costliest, printable, work_cells};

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
        return output::finish(globals.json, &list, &describe(&list, "Found"));
    };
    if filter == ClientFilter::default() {
        bail!("TAN0616: no clients are selected. Use --role, --database or --address");
    }
    globals.confirm(&format!("All clients of {filter} will be disconnected"))?;
    let list = client.call(endpoints::disconnect_clients(&filter)).await?;
    output::print_result(globals.json, &list, &describe(&list, "Disconnected"))?;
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
        let heading = ["role", "database", "address", "application", "proxy", "state", "pin"];
        let mut rows = vec![heading.into_iter().chain(WORK_HEADING).map(String::from).collect()];
        rows.extend(list.clients.iter().map(row));
        lines.push(output::table(&rows));
    }
    lines.push(match (list.clients.len() + list.omitted, list.omitted) {
        (0, _) => "No client matches.".into(),
        (1, _) => format!("{verb} 1 client."),
        (count, 0) => format!("{verb} {count} clients."),
        (count, omitted) => format!("{verb} {count} clients, of which {omitted} are not listed."),
    });
    lines.extend(list.blockers.iter().map(|blocker| blocker.words.clone()));
    for UnreachableHost { kind, name, error } in &list.unreachable {
        lines.push(format!("No result from {kind} {name}: {}", printable(error)));
    }
    let costliest = costliest(&list.costliest);
    if !costliest.is_empty() {
        lines.push(format!("\n{}", costliest.join("\n")));
    }
    lines.join("\n")
}

fn row(client: &ClientSession) -> Vec<String> {
    let address = client.address.map_or("[local]".into(), |address| address.to_string());
    let proxy = client.proxy.as_deref().unwrap_or("(direct)");
    let pins = client.pins.join(", ");
    let cells: [&str; 7] =
        [&client.role, &client.database, &address, &client.application, proxy, &client.state, &pins];
    let work = work_cells(client);
    cells.into_iter().chain(work.iter().map(String::as_str)).map(printable).collect()
}
