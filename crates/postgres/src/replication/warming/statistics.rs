//! Estimates the cached pages without `pg_buffercache`: the relations with the most accesses per page, as far as they
//! fit into the shared buffers. The statistics do not show which part of a larger relation is used.

use std::cmp::Reverse;

use tokio_postgres::SimpleQueryRow;

use super::{FIRST_USER_FILE, GROUP_PAGES, PageGroup, bitmap_of};
use crate::error::Result;
use crate::instance::Instance;
use crate::sql::{SqlConnection, read};

const WHAT: &str = "read its statistics";
const RELATIONS_MAX: usize = 10_000;
const BUFFERS: &str = "SELECT setting FROM pg_settings WHERE name = 'shared_buffers'";
const DATABASES: &str = "SELECT datname FROM pg_database
    WHERE datallowconn AND NOT datistemplate AND pg_stat_get_db_blocks_fetched(oid) > 0
    ORDER BY pg_stat_get_db_blocks_fetched(oid) DESC LIMIT 100";

#[derive(Clone, Copy)]
struct Relation {
    database: u32,
    tablespace: u32,
    file: u32,
    pages: u32,
    uses_per_1000_pages: u64,
}

pub(super) async fn estimate(pg: &Instance) -> Result<impl Iterator<Item = PageGroup> + use<>> {
    let sql = pg.sql().await?;
    let buffers = sql.value(WHAT, BUFFERS).await?.parse().unwrap_or(0);
    let mut relations = Vec::new();
    for database in sql.column(WHAT, DATABASES).await? {
        match relations_of(pg, &database, buffers).await {
            Ok(found) => relations.extend(found),
            Err(why) => tracing::debug!(%why, database, "could not estimate the cached pages"),
        }
        relations.sort_by_key(|relation| Reverse(relation.uses_per_1000_pages));
        relations.truncate(RELATIONS_MAX);
    }
    Ok(pages_within(relations, buffers))
}

/// Takes the sizes from the catalog, which needs no lock on the relations.
async fn relations_of(pg: &Instance, database: &str, pages_max: u32) -> Result<Vec<Relation>> {
    let query = format!(
        "SELECT d.oid AS database, coalesce(nullif(reltablespace, 0), dattablespace) AS tablespace,
            relfilenode AS file, relpages AS pages, pg_stat_get_blocks_fetched(c.oid) * 1000 / relpages AS uses
        FROM pg_class c, pg_database d
        WHERE datname = current_database() AND relfilenode >= {FIRST_USER_FILE} AND relpersistence = 'p'
            AND relpages BETWEEN 1 AND {pages_max} AND pg_stat_get_blocks_fetched(c.oid) > 0
        ORDER BY uses DESC LIMIT 1000"
    );
    let parse = |row: &SimpleQueryRow| {
        Some(Relation {
            database: read(row, "database")?,
            tablespace: read(row, "tablespace")?,
            file: read(row, "file")?,
            pages: read(row, "pages")?,
            uses_per_1000_pages: read(row, "uses")?,
        })
    };
    let sql = SqlConnection::connect_to(&pg.site.dir, pg.port(), database).await?;
    Ok(sql.rows(WHAT, &query).await?.iter().filter_map(parse).collect())
}

fn pages_within(relations: Vec<Relation>, mut buffers: u32) -> impl Iterator<Item = PageGroup> {
    let fits =
        move |relation: &Relation| buffers.checked_sub(relation.pages).map(|left| buffers = left).is_some();
    relations.into_iter().filter(fits).flat_map(|Relation { database, tablespace, file, pages, .. }| {
        (0..pages).step_by(GROUP_PAGES as usize).map(move |start| {
            let bitmap = bitmap_of(0..GROUP_PAGES.min(pages - start));
            PageGroup { database, tablespace, file, start, bitmap }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relation_that_does_not_fit_leaves_room_for_smaller_ones() {
        let relation =
            |(file, pages)| Relation { database: 5, tablespace: 1, file, pages, uses_per_1000_pages: 1 };
        let groups = pages_within([(1, 200), (2, 150), (3, 100)].map(relation).into(), 300);
        let found: Vec<_> = groups.map(|group| (group.file, group.start, group.pages().count())).collect();
        assert_eq!(found, [(1, 0, 128), (1, 128, 72), (3, 0, 100)]);
    }
}
