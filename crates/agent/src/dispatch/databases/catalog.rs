//! Reads what the primary has of the objects that a declaration names.

use std::collections::{BTreeMap, BTreeSet};

use api::databases::DatabasesBody;
use itertools::Itertools;
use postgres::quote::literal;
use postgres::sql::{SqlConnection, text};
use postgres::{Instance, Result};

pub(super) struct Catalog {
    pub is_utf8: bool,
    pub roles: BTreeMap<String, Role>,
    pub databases: BTreeMap<String, Database>,
    pub available_extensions: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct Role {
    pub can_log_in: bool,
    /// Empty if the role has no password.
    pub verifier: String,
    pub member_of: BTreeSet<String>,
    /// Whether its members can become superusers.
    pub is_privileged: bool,
}

#[derive(Default)]
pub(super) struct Database {
    pub owner: String,
    /// Whether PUBLIC has the privilege CONNECT.
    pub is_public: bool,
    /// The roles that have that privilege, except the owner, whose privileges pass to the next owner.
    pub grantees: BTreeSet<String>,
    /// Read only if the declaration lists extensions.
    pub extensions: BTreeSet<String>,
}

impl Catalog {
    pub async fn read(pg: &Instance, sql: &SqlConnection, declared: &DatabasesBody) -> Result<Self> {
        let mut databases = read_databases(sql, declared).await?;
        for (name, database) in &mut databases {
            if declared.databases.get(name).is_some_and(|wanted| !wanted.extensions.is_empty()) {
                let inside = SqlConnection::connect_to(&pg.site.dir, pg.config().port, name).await?;
                database.extensions = names(&inside, "SELECT extname FROM pg_extension").await?;
            }
        }
        Ok(Self {
            is_utf8: sql.value("report its encoding", "SHOW server_encoding").await? == "UTF8",
            roles: read_roles(sql, declared).await?,
            databases,
            available_extensions: names(sql, "SELECT name FROM pg_available_extensions").await?,
        })
    }
}

async fn read_roles(sql: &SqlConnection, declared: &DatabasesBody) -> Result<BTreeMap<String, Role>> {
    // From PostgreSQL 16, a role's creator has a membership that only allows it to administer the role.
    let query = format!(
        "SELECT rolname, rolcanlogin, rolpassword, pg_get_userbyid(roleid) AS member_of, \
           EXISTS (SELECT FROM pg_roles s WHERE (s.rolsuper OR s.rolname ~ '^pg_.*_server_(files|program)$') \
             AND pg_has_role(r.oid, s.oid, 'member')) AS is_privileged \
         FROM pg_authid r LEFT JOIN pg_auth_members m ON member = r.oid \
           AND NOT to_jsonb(m) @> jsonb_build_object('inherit_option', false, 'set_option', false) \
         WHERE rolname = ANY ({})",
        name_array(declared.role_names())
    );
    let mut roles = BTreeMap::<String, Role>::new();
    for row in sql.rows("list the roles", &query).await? {
        let role = roles.entry(text(&row, "rolname").unwrap_or_default().to_string()).or_default();
        role.can_log_in = text(&row, "rolcanlogin") == Some("t");
        role.is_privileged = text(&row, "is_privileged") == Some("t");
        role.verifier = text(&row, "rolpassword").unwrap_or_default().to_string();
        role.member_of.extend(text(&row, "member_of").map(String::from));
    }
    Ok(roles)
}

async fn read_databases(sql: &SqlConnection, declared: &DatabasesBody) -> Result<BTreeMap<String, Database>> {
    let query = format!(
        "SELECT datname, pg_get_userbyid(datdba) AS owner, a.grantee = 0 AS is_public, r.rolname FROM pg_database \
         LEFT JOIN LATERAL aclexplode(coalesce(datacl, acldefault('d', datdba))) a \
           ON a.privilege_type = 'CONNECT' AND a.grantee <> datdba \
         LEFT JOIN pg_roles r ON r.oid = a.grantee WHERE datname = ANY ({})",
        name_array(declared.databases.keys())
    );
    let mut databases = BTreeMap::<String, Database>::new();
    for row in sql.rows("list the databases", &query).await? {
        let database = databases.entry(text(&row, "datname").unwrap_or_default().to_string()).or_default();
        database.owner = text(&row, "owner").unwrap_or_default().to_string();
        database.is_public |= text(&row, "is_public") == Some("t");
        database.grantees.extend(text(&row, "rolname").map(String::from));
    }
    Ok(databases)
}

async fn names(sql: &SqlConnection, query: &str) -> Result<BTreeSet<String>> {
    let rows = sql.rows("list the extensions", query).await?;
    Ok(rows.iter().filter_map(|row| row.get(0)).map(String::from).collect())
}

fn name_array<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    format!("ARRAY[{}]::name[]", names.into_iter().map(|name| literal(name)).join(", "))
}
