SET LOCAL lock_timeout = '1s';
WITH routine AS (
    SELECT oid, proname, prosrc, prolang, provolatile FROM pg_proc WHERE oid >= 16384
), attached (classid, objid, kind, relid) AS (
    SELECT tableoid, oid, 'write', tgrelid FROM pg_trigger WHERE tgfoid >= 16384
    UNION ALL SELECT tableoid, oid, 'write', adrelid FROM pg_attrdef
    UNION ALL SELECT tableoid, oid, 'write', conrelid FROM pg_constraint WHERE contype = 'c'
    UNION ALL SELECT tableoid, oid, 'write', ev_class FROM pg_rewrite WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, 'read', ev_class FROM pg_rewrite WHERE oid >= 16384 AND ev_type = '1'
    UNION ALL SELECT tableoid, oid, 'read', polrelid FROM pg_policy
), dependent (classid, objid, kind, name) AS (
    SELECT classid, objid, kind, (SELECT relname FROM pg_class c WHERE c.oid = relid) FROM attached
    UNION ALL SELECT 'pg_proc'::regclass::oid, oid, 'sql', proname FROM routine
    UNION ALL SELECT tableoid, oid, 'read', '*' FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, 'read', '*' FROM pg_cast WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, 'read', '*' FROM pg_constraint WHERE contypid >= 16384
    UNION ALL SELECT tableoid, oid, 'write', '*' FROM pg_event_trigger
), cascade (source, target) AS (
    SELECT inhparent, inhrelid FROM pg_inherits
    UNION ALL SELECT confrelid, conrelid FROM pg_constraint
    WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')
), definition (kind, name, source) AS (
    SELECT CASE WHEN lanname IN ('sql', 'plpgsql') THEN 'sql' WHEN lanispl THEN 'other' ELSE 'compiled' END,
        proname, prosrc
    FROM routine JOIN pg_language l ON l.oid = prolang WHERE lanname = 'sql' OR lanispl OR provolatile = 'v'
    -- Deparsing locks tables, so it is limited to calls of setseed, set_config and the advisory lock functions.
    UNION SELECT 'sql', proname, pg_get_functiondef(oid) FROM pg_proc p
    WHERE oid >= 16384 AND prosrc = '' AND p::text ~ ':funcid (1599|2078|288[0-9]|289[0-2]) '
    UNION SELECT CASE ev_type WHEN '1' THEN 'read' ELSE 'write' END, relname, pg_get_ruledef(r.oid)
    FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class
    WHERE r.oid >= 16384 AND ev_action::text ~ ':funcid (1599|2078|288[0-9]|289[0-2]) '
    UNION SELECT kind, name, CASE refclassid
        WHEN 'pg_proc'::regclass THEN (SELECT format('SELECT %I()', proname) FROM pg_proc p WHERE p.oid = refobjid)
        ELSE (SELECT CASE kind WHEN 'read' THEN 'TABLE ' ELSE 'UPDATE ' END || quote_ident(relname)
            FROM pg_class c WHERE c.oid = refobjid AND relname <> name AND relkind <> 'S') END
    FROM dependent JOIN pg_depend USING (classid, objid) WHERE refclassid IN ('pg_proc'::regclass, 'pg_class'::regclass)
    UNION SELECT 'write', s.relname, format('UPDATE %I', t.relname)
    FROM cascade JOIN pg_class s ON s.oid = source JOIN pg_class t ON t.oid = target WHERE t.relkind IN ('r', 'p')
)
SELECT kind, encode(convert_to(name, getdatabaseencoding()), 'escape'),
    encode(convert_to(left(source, 1000000), getdatabaseencoding()), 'escape')
FROM definition WHERE name <> '' AND source <> ''
