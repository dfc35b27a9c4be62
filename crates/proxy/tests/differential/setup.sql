-- Roles and functions that workloads use but never change.
CREATE ROLE alice;
CREATE ROLE bob;
CREATE ROLE app LOGIN IN ROLE alice, bob;
CREATE SCHEMA other;
CREATE SCHEMA "é";
CREATE SCHEMA lib;
GRANT ALL ON SCHEMA public, other, "é", lib TO PUBLIC;
ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT ALL ON TABLES TO alice;
ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT SELECT ON TABLES TO bob;
ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT ALL ON SEQUENCES TO alice;

-- Only one client runs at a time, so a lock that is not free at once never becomes free.
ALTER DATABASE shop SET lock_timeout = '2ms';

CREATE FUNCTION lib.become(who text) RETURNS void LANGUAGE plpgsql
    AS $$ BEGIN EXECUTE format('SET ROLE %s', who); END $$;
CREATE FUNCTION lib.look_in(path text) RETURNS text LANGUAGE sql
    AS $$ SELECT set_config('search_path', path, false) $$;
CREATE PROCEDURE lib.move_to(zone text) LANGUAGE plpgsql
    AS $$ BEGIN PERFORM set_config('TimeZone', zone, false); END $$;
CREATE FUNCTION lib.hide(which int, value text) RETURNS void LANGUAGE plpgsql
    AS $$ BEGIN PERFORM set_config((ARRAY['geqo_seed', 'app.hidden'])[which], value, false); END $$;
CREATE FUNCTION lib.next_id() RETURNS bigint LANGUAGE plpgsql
    AS $$ BEGIN RETURN nextval('public.ids'); END $$;
CREATE PROCEDURE lib.add_and_commit(id int) LANGUAGE plpgsql
    AS $$ BEGIN INSERT INTO public.prices VALUES (id, 1); COMMIT; END $$;
CREATE FUNCTION lib.reveal(which int, value text) RETURNS text LANGUAGE sql AS $$ SELECT CASE which
    WHEN 1 THEN set_config('geqo_seed', value, false) ELSE set_config('app.hidden', value, false) END $$;
CREATE FUNCTION lib.enter(tenant text) RETURNS text LANGUAGE sql
    AS $$ SELECT set_config('app.tenant', tenant, false) $$;
CREATE FUNCTION lib.claim(key int) RETURNS bool LANGUAGE sql AS $$ SELECT pg_try_advisory_lock(key) $$;
CREATE FUNCTION lib.release() RETURNS void LANGUAGE sql AS $$ SELECT pg_advisory_unlock_all() $$;
CREATE VIEW lib.claimed AS SELECT lib.claim(1);
GRANT SELECT ON lib.claimed TO PUBLIC;
CREATE PROCEDURE lib.subscribe() LANGUAGE plpgsql AS $$ BEGIN LISTEN news; END $$;
CREATE FUNCTION lib.run(command text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE command; END $$;
CREATE FUNCTION lib.announce() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'begun'; RETURN 1; END $$;
