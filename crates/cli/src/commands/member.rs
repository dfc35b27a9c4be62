//! `member`: adds, tags and removes members.

mod tags;

use std::process::ExitCode;

use anyhow::Result;
use api::hosts::InviteBody;
use api::requests::MemberBody;
use api::{Client, endpoints};
use cluster::NodeId;
use cluster::command::{Addresses, Kind, Registration, Tags};

use self::tags::TagArgs;
use crate::globals::Globals;
use crate::output::{self, print_done};

#[derive(clap::Subcommand)]
pub enum Args {
    /// Let a host join: prints a token that is good once, for an hour, and what to run there.
    Add {
        /// Its name.
        name: NodeId,
        /// For one that has a certificate of this cluster already: where its agent listens for
        /// others, host:port. It is let in without a token.
        address: Option<String>,
        /// A voter without PostgreSQL.
        #[arg(long)]
        witness: bool,
        /// A voter without PostgreSQL that keeps WAL and acknowledges it.
        #[arg(long, conflicts_with = "witness")]
        wal_witness: bool,
        #[command(flatten)]
        tags: TagArgs,
    },
    /// Say what a member may do: whether it leads, acknowledges, lags, and from whom it streams.
    Set {
        /// Its name.
        name: NodeId,
        #[command(flatten)]
        tags: TagArgs,
    },
    /// Take a node out.
    Remove {
        /// Its name.
        name: NodeId,
    },
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let done = match args {
        Args::Add { name, address, witness, wal_witness, tags } => {
            let kind = match (witness, wal_witness) {
                (_, true) => Kind::WalWitness,
                (true, false) => Kind::Witness,
                (false, false) => Kind::Data,
            };
            let tags = tags.body().onto(&Tags::default())?;
            let Some(address) = address else {
                return invite(client, name, &InviteBody { kind, tags }, globals.json).await;
            };
            let addresses = Addresses { peers: address.clone(), ..Addresses::default() };
            let registration = Registration { kind, addresses, tags };
            client.call(endpoints::add_member(&MemberBody { name: name.clone(), registration })).await?
        }
        Args::Set { name, tags } => client.call(endpoints::set_tags(name, &tags.body())).await?,
        Args::Remove { name } => client.call(endpoints::remove_member(name)).await?,
    };
    print_done(&done, globals.json)
}

async fn invite(client: &Client, name: &NodeId, body: &InviteBody, json: bool) -> Result<ExitCode> {
    let invited = client.call(endpoints::invite(name, body)).await?;
    let (until, token) = (output::time_of_day(invited.until_ms), &invited.token);
    let text = format!(
        "{name} may join until {until}. On that host:\n\n\
         tanist join --address HOST --token {token}\n\n\
         HOST is how the others reach {name}. The token is good once."
    );
    output::finish(json, &invited, &text)
}
