//! Resets the passwords, links and subscriptions of a restored database.

use postgres::quote::literal;
use postgres::roles::{self, LINKS, SUPERUSER};
use postgres::sql::SqlConnection;
use postgres::{Result, Secrets};

use crate::process::TRANSFER_LIMIT;

const NOTICES: &str = "SELECT format('These subscriptions are disabled: %s. They name the replication slots of the \
    source, so set slot_name = NONE before you drop one.', string_agg(subname, ', ')) \
    FROM pg_subscription HAVING count(*) > 0 UNION ALL \
    SELECT format('Prepared transactions (%s) hold locks until you end them, and may be later than the target; \
    see pg_prepared_xacts.', count(*)) \
    FROM pg_prepared_xacts HAVING count(*) > 0";

/// Because all of Tanist's passwords are replaced, it does not matter if a rotation was in progress at the
/// recovery target.
pub(super) async fn catalogs(sql: &SqlConnection, secrets: &Secrets, superuser: bool) -> Result<Vec<String>> {
    let mut all = roles::statements(secrets);
    all.push(format!(
        "DO $do$ DECLARE link name; BEGIN
           IF {superuser} AND to_regrole('{SUPERUSER}') IS NOT NULL THEN ALTER ROLE {SUPERUSER} PASSWORD {}; END IF;
           FOR link IN SELECT rolname FROM pg_roles WHERE starts_with(rolname, '{LINKS}_') LOOP BEGIN
             EXECUTE format('DROP ROLE %I', link);
           EXCEPTION WHEN dependent_objects_still_exist THEN
             EXECUTE format('ALTER ROLE %I NOLOGIN PASSWORD NULL', link);
           END; END LOOP;
         END $do$",
        literal(&secrets.superuser.verifier())
    ));
    // Unlike ALTER SUBSCRIPTION, this reaches every database, even one that refuses connections.
    all.push("UPDATE pg_subscription SET subenabled = false".into());
    all.push(NOTICES.into());
    sql.column_within("reset the restored roles", &all.join(";\n"), TRANSFER_LIMIT).await
}
