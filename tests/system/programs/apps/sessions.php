<?php
// Saves a session for each number, by the handler of phpredis, or with `predis` by that of Predis.
// running.py describes the input and output.

[$server, $password, $db] = [getenv("SERVERS"), getenv("PASSWORD"), getenv("DB")];
$usesPredis = ($argv[1] ?? "") == "predis";

// PHP reports a session that it could not save only by a warning.
set_error_handler(fn($level, $text) => throw new ErrorException($text), E_WARNING);
ini_set("session.use_cookies", 0);
ini_set("session.cache_limiter", "");
// No session may expire before the test has looked for it.
ini_set("session.gc_maxlifetime", 86400);

if ($usesPredis) {
    require "Predis/Autoloader.php";
    Predis\Autoloader::register();
} else {
    ini_set("session.save_handler", "redis");
    ini_set("session.save_path", "tcp://$server?auth=$password&database=$db");
}

while ($line = fgets(STDIN)) {
    $number = (int) explode(" ", $line)[1];
    try {
        session_abort();
        if ($usesPredis) {
            // Each request of a web server has a new client, and so does each call here.
            $client = new Predis\Client("tcp://$server?password=$password&database=$db");
            (new Predis\Session\Handler($client))->register();
        }
        session_id("visitor$number");
        session_start();
        $_SESSION["number"] = $number;
        session_write_close();
        fwrite(STDOUT, "ok\n");
    } catch (Throwable $error) {
        fwrite(STDOUT, "failed " . strtok($error->getMessage(), "\n") . "\n");
    }
}
