//! Changes the cluster's records on a name server, and no others.
//!
//! Each update has prerequisites (RFC 2136, 2.4) that prove the names to be the cluster's, so nothing has to be
//! remembered or read. `primary`, `replica` and the SRV names are created together, and are the cluster's if the SRV
//! name of the primary exists. A member often has the name of its host, so that name also needs a TXT record.

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::op::{Message, OpCode, Query};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::tsig::{TsigKey, UpdateError, send_signed};
use crate::dns::DnsUpdate;
use crate::dns::zone::Zone;

const ADDRESS_TYPES: [RecordType; 2] = [RecordType::A, RecordType::AAAA];
/// The types of the records at the names that follow the primary.
const ROLE_TYPES: [RecordType; 3] = [RecordType::A, RecordType::AAAA, RecordType::SRV];

type RecordsByName = BTreeMap<Name, Vec<RData>>;

pub(super) struct Publisher {
    to: DnsUpdate,
    key: TsigKey,
    /// The members' names that this process may have written, which it removes with their members.
    written: BTreeSet<Name>,
    /// The members' names that have records of another origin.
    foreign: BTreeSet<Name>,
}

impl Publisher {
    pub(super) fn new(to: DnsUpdate, key: TsigKey) -> Self {
        Self { to, key, written: BTreeSet::new(), foreign: BTreeSet::new() }
    }

    /// Makes the name server agree with `zone`. It changes nothing if it does already, and may be canceled at any point.
    pub(super) async fn publish(&mut self, zone: &Zone, cluster: &str) -> Result<(), UpdateError> {
        // A name without known addresses keeps its records.
        let (mut roles, mut members) = (RecordsByName::new(), RecordsByName::new());
        for (name, entry) in &zone.names {
            if *name != zone.apex && !entry.data.is_empty() && !self.foreign.contains(name) {
                let group = if entry.follows_primary { &mut roles } else { &mut members };
                group.insert(name.clone(), entry.data.clone());
            }
        }
        let marker =
            TXT::try_new([format!("Created by Tanist for cluster {cluster}").into_bytes()].into_iter());
        let marker = RData::TXT(marker.map_err(|why| UpdateError::Other(why.to_string()))?);
        self.written.extend(members.keys().cloned());
        if !self.is_current(roles.iter().chain(&members)).await? {
            self.publish_roles(zone, &roles).await?;
            for (name, data) in &members {
                self.publish_member(name, data, &marker).await?;
            }
        }
        for name in self.written.clone().into_iter().filter(|name| !zone.names.contains_key(name)) {
            self.replace_marked(&name, &[], &marker).await?;
            self.written.remove(&name);
            self.foreign.remove(&name);
        }
        Ok(())
    }

    async fn is_current(&self, all: impl Iterator<Item = (&Name, &Vec<RData>)>) -> Result<bool, UpdateError> {
        let mut check = self.message();
        for (name, data) in all {
            check.add_answers(data.iter().map(|data| must_equal(name, data)));
            let unused =
                ROLE_TYPES.into_iter().filter(|kind| data.iter().all(|data| data.record_type() != *kind));
            check.add_answers(unused.map(|kind| must_not_exist(name, kind)));
        }
        self.attempt(check).await
    }

    /// All of these names change in one update, which the server applies atomically.
    async fn publish_roles(&self, zone: &Zone, roles: &RecordsByName) -> Result<(), UpdateError> {
        let mut replacement = self.message();
        for (name, data) in roles {
            // Beside a CNAME record, the server would silently ignore the new ones.
            replacement.add_answer(must_not_exist(name, RecordType::CNAME));
            self.replace(&mut replacement, name, &ROLE_TYPES, data);
        }
        let mut creation = replacement.clone();
        // This includes the names whose addresses are not known yet, because the next update would overwrite them.
        for (name, _) in zone.names.iter().filter(|(_, entry)| entry.follows_primary) {
            creation.add_answers(ROLE_TYPES.map(|kind| must_not_exist(name, kind)));
        }
        let proof = zone.below(&["_postgresql", "_tcp", "primary"]);
        replacement.add_answers(proof.map(|name| whole_set(&name, RecordType::SRV, DNSClass::ANY)));
        if self.attempt(replacement).await? || self.attempt(creation).await? {
            return Ok(());
        }
        Err(UpdateError::Occupied)
    }

    async fn publish_member(
        &mut self,
        name: &Name,
        data: &[RData],
        marker: &RData,
    ) -> Result<(), UpdateError> {
        if self.replace_marked(name, data, marker).await? {
            return Ok(());
        }
        let mut unmarked = self.message();
        let kinds = [RecordType::A, RecordType::AAAA, RecordType::CNAME, RecordType::TXT];
        unmarked.add_answers(kinds.map(|kind| must_not_exist(name, kind)));
        self.replace(&mut unmarked, name, &[], data);
        let mut marked = unmarked.clone();
        self.replace(&mut marked, name, &[], std::slice::from_ref(marker));
        let is_created = match self.attempt(marked).await {
            // The update policy may allow no TXT record.
            Err(UpdateError::Refused) => self.attempt(unmarked).await?,
            result => result?,
        };
        if !is_created {
            tracing::info!(%name, "leaving the records of this name unchanged, because they are not marked as the cluster's");
            self.foreign.insert(name.clone());
        }
        Ok(())
    }

    /// Returns whether the name has the `marker`. Without `data`, that is removed too.
    async fn replace_marked(&self, name: &Name, data: &[RData], marker: &RData) -> Result<bool, UpdateError> {
        let mut update = self.message();
        update.add_answer(must_equal(name, marker));
        self.replace(&mut update, name, &ADDRESS_TYPES, data);
        if data.is_empty() {
            self.replace(&mut update, name, &[RecordType::TXT], &[]);
        }
        match self.attempt(update).await {
            // A policy that allows no TXT record has allowed no marker either.
            Err(UpdateError::Refused) => Ok(false),
            result => result,
        }
    }

    fn message(&self) -> Message {
        let mut message = Message::query();
        message.metadata.op_code = OpCode::Update;
        message.metadata.recursion_desired = false;
        message.add_query(Query::query(self.to.zone.0.clone(), RecordType::SOA));
        message
    }

    /// Deletes the records of the types `old`, and adds `new`.
    fn replace(&self, message: &mut Message, name: &Name, old: &[RecordType], new: &[RData]) {
        message.add_authorities(old.iter().map(|kind| whole_set(name, *kind, DNSClass::ANY)));
        message.add_authorities(
            new.iter().map(|data| Record::from_rdata(name.clone(), self.to.ttl_s, data.clone())),
        );
    }

    /// Returns whether the prerequisites held, and with them whether the update was applied.
    async fn attempt(&self, message: Message) -> Result<bool, UpdateError> {
        send_signed(self.to.server.0, &self.key, message).await
    }
}

fn must_equal(name: &Name, data: &RData) -> Record {
    Record::from_rdata(name.clone(), 0, data.clone())
}

fn must_not_exist(name: &Name, kind: RecordType) -> Record {
    whole_set(name, kind, DNSClass::NONE)
}

/// With the class ANY, a prerequisite that such records exist, or an update that deletes them.
fn whole_set(name: &Name, kind: RecordType, class: DNSClass) -> Record {
    let mut record = Record::update0(name.clone(), 0, kind);
    record.dns_class = class;
    record
}
