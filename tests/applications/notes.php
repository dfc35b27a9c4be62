<?php
// A PDO client for PHP's built-in web server. Like most PHP applications, it connects for each request.

function insert_note(PDO $database, string $text): int
{
    $database->prepare('INSERT INTO notes (text) VALUES (?)')->execute([$text]);
    // PDO calls lastval() without a name, and currval() with one.
    return (int) $database->lastInsertId(crc32($text) % 2 ? 'notes_id_seq' : null);
}

// The test compares each returned ID with the row that has the same text.
$database = new PDO(getenv('NOTES_DSN'));
echo json_encode(match ($_SERVER['REQUEST_URI']) {
    '/health' => true,
    '/install' => $database->exec('CREATE TABLE notes (id bigserial PRIMARY KEY, text text NOT NULL)'),
    '/insert' => insert_note($database, json_decode(file_get_contents('php://input'))),
    '/notes' => $database->query('SELECT id, text FROM notes')->fetchAll(PDO::FETCH_NUM),
});
