-- A stand-in for a managed service. As on Amazon RDS, the administrator is called postgres and is no superuser.
CREATE ROLE rds_superuser;
CREATE ROLE postgres LOGIN CREATEROLE CREATEDB REPLICATION PASSWORD 'change-me' IN ROLE rds_superuser;
SET SESSION AUTHORIZATION postgres;
CREATE ROLE shop LOGIN PASSWORD 'change-me';
GRANT shop TO postgres;
CREATE ROLE readers;
CREATE ROLE analyst IN ROLE readers;
CREATE DATABASE shop OWNER shop;

\connect shop shop
CREATE EXTENSION citext;
CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int, note citext, at timestamptz DEFAULT now());
INSERT INTO orders (n, note) SELECT -n, md5(n::text) FROM generate_series(1, 5000) n;
CREATE TABLE totals AS SELECT 0 AS sold;
CREATE SCHEMA "Audit";
CREATE TABLE "Audit".visits (n int) PARTITION BY RANGE (n);
CREATE TABLE "Audit".early PARTITION OF "Audit".visits FOR VALUES FROM (0) TO (50);
CREATE TABLE "Audit".late PARTITION OF "Audit".visits DEFAULT;
CREATE SEQUENCE "Audit"."Unused";
CREATE UNLOGGED TABLE carts (n int);
SELECT lo_from_bytea(4711, 'invoice');
GRANT SELECT ON LARGE OBJECT 4711 TO readers;
