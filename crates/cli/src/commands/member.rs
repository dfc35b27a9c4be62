//! `member`: adds, tags and removes members.

mod tags;

use std::process::ExitCode;

use anyhow::Result;
use api::requests::MemberBody;
use api::requests::hosts::InviteBody;
use api::{Client, endpoints};
use cluster::NodeId;
use cluster::command::{Addresses, Kind, Registration, Tags};

use self::tags::TagArgs;
use crate::globals::Globals;
use crate::output::{self, print_done};

#[derive(clap::Subcommand)]
pub enum Args {
    /// Create a single-use join token, valid for one hour, and print the join command.
    Add {
        /// Name of the member.
        name: NodeId,
        /// Peer address (host:port) of a host that already has a certificate of this cluster; adds the host
        /// without a token.
        address: Option<String>,
        /// Add a witness, which votes but runs no PostgreSQL.
        #[arg(long)]
        witness: bool,
        /// Add a WAL witness, which votes, stores WAL and acknowledges commits but runs no PostgreSQL.
        #[arg(long, conflicts_with = "witness")]
        wal_witness: bool,
        #[command(flatten)]
        tags: TagArgs,
    },
    /// Change the failover and replication tags of a member.
    ///
    /// Tags that are not specified keep their values.
    Set {
        /// Name of the member.
        name: NodeId,
        #[command(flatten)]
        tags: TagArgs,
    },
    /// Remove a member from the cluster.
    Remove {
        /// Name of the member.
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
            client
                .call(endpoints::add_member(&MemberBody { name: name.clone(), registration }).idempotent())
                .await?
        }
        Args::Set { name, tags } => client.call(endpoints::set_tags(name, &tags.body()).idempotent()).await?,
        Args::Remove { name } => client.call(endpoints::remove_member(name).idempotent()).await?,
    };
    print_done(&done, globals.json)
}

async fn invite(client: &Client, name: &NodeId, body: &InviteBody, json: bool) -> Result<ExitCode> {
    let invited = client.call(endpoints::invite(name, body).idempotent()).await?;
    if !invited.changed {
        let text = format!("{name} is already a member and is running, so no token was issued.");
        return output::finish(json, &invited, &text);
    }
    let (until, token) = (output::time_of_day(invited.until_ms), &invited.token);
    let text = format!(
        "{name} can join until {until}. Run on that host:\n\n\
         tanist join --address HOST --token {token}\n\n\
         Replace HOST with the address at which other members reach {name}. The token can be used once."
    );
    output::finish(json, &invited, &text)
}
