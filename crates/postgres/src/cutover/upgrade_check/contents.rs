//! Lists what the primary's databases contain, as far as it matters to a major upgrade.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::client::Client;
use crate::blocking::off_loop;
use crate::error::Result;
use crate::instance::Instance;
use crate::rebuild::space::tree_bytes;
use crate::sql::DATABASE;

const SERVER: &str = "SELECT
    ARRAY(SELECT json_build_object('name', datname) FROM pg_database
        WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname) AS databases,
    ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary) AS logical_slots,
    ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT active) AS idle_logical_slots,
    ARRAY(SELECT slot_name FROM pg_replication_slots
        WHERE slot_type = 'physical' AND NOT temporary
            AND slot_name !~ '^tanist_|^pg_conflict_detection$') AS other_physical_slots,
    ARRAY(SELECT subname FROM pg_subscription) AS subscriptions,
    ARRAY(SELECT gid FROM pg_prepared_xacts) AS prepared_transactions,
    ARRAY(SELECT rolname FROM pg_roles WHERE rolname ~ '^tanist_link_' AND rolcanlogin) AS link_roles,
    current_setting('archive_mode') <> 'off' AS archives,
    current_setting('data_checksums')::bool AS checksums,
    current_setting('track_commit_timestamp')::bool AS commit_timestamps,
    current_setting('max_locks_per_transaction')::int AS locks_per_transaction,
    EXISTS (SELECT FROM pg_file_settings WHERE lower(name) = 'jit') AS sets_jit,
    (SELECT json_object_agg(name, default_version) FROM pg_available_extensions) AS default_versions";

/// OIDs from 16384 on belong to objects that were created after `initdb`. `datlocprovider` is new in PostgreSQL 15.
const CONTENTS: &str = "SELECT dattablespace::text AS tablespace, provider = 'c' AS uses_libc,
    provider = 'i' OR EXISTS (SELECT FROM pg_collation WHERE collprovider = 'i' AND oid IN (
        SELECT unnest(indcollation) FROM pg_index
        UNION SELECT unnest(partcollation) FROM pg_partitioned_table)) AS uses_icu,
    (SELECT json_object_agg(extname, extversion) FROM pg_extension) AS extensions,
    ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> ''
        UNION SELECT plugin::text FROM pg_replication_slots WHERE database = current_database() AND NOT temporary
            AND current_setting('server_version_num')::int >= 170000) AS libraries,
    ARRAY(SELECT DISTINCT item[2] || CASE lower(item[1])
            WHEN 'dictfile' THEN CASE tmplname WHEN 'thesaurus' THEN '.ths' ELSE '.dict' END
            WHEN 'afffile' THEN '.affix' WHEN 'stopwords' THEN '.stop' WHEN 'synonyms' THEN '.syn' ELSE '.rules' END
        FROM pg_ts_dict dict JOIN pg_ts_template template ON template.oid = dicttemplate,
            regexp_matches(dictinitoption, '\\m(dictfile|afffile|stopwords|synonyms|rules) = ''?(\\w+)', 'gi') AS item
        WHERE dict.oid >= 16384) AS text_search_files,
    (SELECT sum(pg_total_relation_size(oid))::int8 FROM pg_class
        WHERE oid < 16384 AND relkind = 'r' AND relname <> 'pg_largeobject') AS catalog_bytes,
    (SELECT count(*) FROM pg_statistic WHERE starelid >= 16384) AS analyzed_columns
    FROM pg_database d, coalesce(to_json(d) ->> 'datlocprovider', 'c') AS provider WHERE datname = current_database()";

/// The directories that `pg_upgrade` copies instead of linking.
const COPIED: [&str; 2] = ["pg_xact", "pg_multixact"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Survey {
    pub databases: Vec<Database>,
    pub logical_slots: Vec<String>,
    pub idle_logical_slots: Vec<String>,
    /// The physical slots that Tanist did not create.
    pub other_physical_slots: Vec<String>,
    pub subscriptions: Vec<String>,
    pub prepared_transactions: Vec<String>,
    /// The roles that were created for standby clusters.
    pub link_roles: Vec<String>,
    pub archives: bool,
    pub checksums: bool,
    pub commit_timestamps: bool,
    pub locks_per_transaction: u32,
    pub sets_jit: bool,
    /// The extensions that the running version offers.
    pub default_versions: BTreeMap<String, String>,
    /// The size of the transaction status files.
    pub copied_bytes: u64,
    /// The part of `copied_bytes` that is in `pg_multixact`.
    pub multixact_bytes: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Database {
    pub name: String,
    /// The installed extensions, with their versions.
    pub extensions: BTreeMap<String, String>,
    /// Whether libc provides the default collation.
    pub uses_libc: bool,
    pub(super) analyzed_columns: u32,
    uses_icu: bool,
    libraries: Vec<String>,
    text_search_files: Vec<String>,
    tablespace: String,
    catalog_bytes: u64,
}

/// What the databases need on every host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Needs {
    pub extensions: BTreeSet<String>,
    pub libraries: BTreeSet<String>,
    /// The files in `tsearch_data` that dictionaries read.
    pub text_search_files: BTreeSet<String>,
    /// Whether an index or a partition key depends on the sort order of ICU.
    pub icu: bool,
    pub checksums: bool,
    /// The size of the files that cannot be linked, by tablespace OID. The key "" is the data directory.
    pub bytes: BTreeMap<String, u64>,
}

impl Survey {
    #[must_use]
    pub fn needs(&self) -> Needs {
        let bytes = [(String::new(), self.copied_bytes)].into();
        let mut needs = Needs { bytes, checksums: self.checksums, ..Needs::default() };
        for database in &self.databases {
            needs.extensions.extend(database.extensions.keys().cloned());
            needs.libraries.extend(database.libraries.iter().cloned());
            needs.text_search_files.extend(database.text_search_files.iter().cloned());
            needs.icu |= database.uses_icu;
            *needs.bytes.entry(database.tablespace.clone()).or_default() += database.catalog_bytes;
        }
        needs
    }
}

pub async fn survey(pg: &Instance) -> Result<Survey> {
    let client = Client::of_member(pg).await?;
    let mut survey: Survey = client.row(DATABASE, SERVER).await?;
    for database in &mut survey.databases {
        let contents: Database = client.row(&database.name, CONTENTS).await?;
        *database = Database { name: database.name.clone(), ..contents };
    }
    let copied = COPIED.map(|name| pg.site.dir.conf(name));
    let [transactions, multixacts] = off_loop(move || Ok(copied.map(|path| tree_bytes(&path)))).await?;
    survey.copied_bytes = transactions + multixacts;
    survey.multixact_bytes = multixacts;
    Ok(survey)
}
