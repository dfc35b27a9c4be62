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
