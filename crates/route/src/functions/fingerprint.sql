SELECT count(*), sum(version::bigint) FROM (
SELECT xmin::text AS version FROM pg_proc WHERE oid >= 16384
UNION ALL SELECT xmin::text FROM pg_depend WHERE refclassid = 'pg_proc'::regclass AND refobjid >= 16384
UNION ALL SELECT xmin::text FROM pg_rewrite
WHERE oid >= 16384 AND (SELECT relpersistence FROM pg_class c WHERE c.oid = ev_class) <> 't'
UNION ALL SELECT hashtext(concat(oid, relname))::text FROM pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v') AND relpersistence <> 't'
UNION ALL SELECT xmin::text FROM pg_constraint WHERE oid >= 16384 AND contype = 'f'
UNION ALL SELECT xmin::text FROM pg_inherits
UNION ALL SELECT xmin::text FROM pg_policy) x
