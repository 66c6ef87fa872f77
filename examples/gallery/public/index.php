<?php
// Lists the pictures. A POST adds its body as a picture: nginx then serves the file, and MariaDB has its title.

$db = new mysqli('db', getenv('DB_NAME'), getenv('DB_PASSWORD'), getenv('DB_NAME'));
$db->query('CREATE TABLE IF NOT EXISTS pictures (id SERIAL, title TEXT, path TEXT, sender TEXT)');

if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $picture = file_get_contents('php://input');
    $path = '/uploads/' . sha1($picture) . '.png';
    if (file_put_contents("/var/www$path", $picture) === false) {
        throw new RuntimeException("cannot write $path");
    }
    $row = [$_GET['title'] ?? '', $path, $_SERVER['REMOTE_ADDR']];
    $db->execute_query('INSERT INTO pictures (title, path, sender) VALUES (?, ?, ?)', $row);
}

header('Content-Type: application/json');
echo json_encode($db->query('SELECT title, path, sender FROM pictures ORDER BY id')->fetch_all(MYSQLI_ASSOC)), "\n";
