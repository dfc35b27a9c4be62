-- The tables as every run finds them.
DROP TABLE IF EXISTS public.items, other.items, "é".items, public.prices, public.orders;
DROP SEQUENCE IF EXISTS ids;
SET LOCAL ROLE app;
CREATE SEQUENCE ids;
CREATE TABLE items (id int PRIMARY KEY, n int, note varchar(60));
CREATE TABLE other.items (id int, n int, note varchar(60));
CREATE TABLE prices (id int, amount real);
CREATE TABLE orders (id bigint DEFAULT nextval('ids'), who name DEFAULT current_user);
INSERT INTO items VALUES (1, 10, 'one'), (2, 20, 'two'), (3, 30, 'three');
INSERT INTO other.items VALUES (1, -10, 'other');
INSERT INTO prices VALUES (1, 1.5);
