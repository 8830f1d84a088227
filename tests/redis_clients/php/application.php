<?php
// Predis's part of tests/support/clients/failover.py, which describes the program. PHP has no threads, so a process has one client.
// Each step is a web request: it makes a new client, and begins with a read. Only workers keep their clients.
// As examples/README.md advises, a `worker` scans with another client, and a `scanning-worker` replaces one without nodes.
require 'Predis/autoload.php';

use Predis\Client;
use Predis\ClientException;
use Predis\Collection\Iterator\Keyspace;

$plan = json_decode(getenv('PLAN'));
[, $name, $addresses] = explode(' ', trim(fgets(STDIN)), 3);
$nodes = array_map(fn ($address) => "tcp://$address", explode(' ', $addresses));
$isCluster = explode('/', $name)[1] === 'cluster';
$options = $isCluster ? ['cluster' => 'redis'] : ['replication' => 'sentinel', 'service' => 'any'];
$kept = str_ends_with($name, 'worker') ? new Client($nodes, $options) : null;

$report = function ($task, $call) use ($name, $nodes, $options, &$kept) {
    $isScanning = str_ends_with($name, '/scanning-worker');
    try {
        $result = $call($kept && ($task !== 'scan' || $isScanning) ? $kept : new Client($nodes, $options));
    } catch (Throwable $error) {
        $result = 'failed ' . json_encode($error::class . ': ' . $error->getMessage());
        if ($isScanning && $error instanceof ClientException) {
            $kept = new Client($nodes, $options);
        }
    }
    echo "$name $task $result\n";
};

$scan = function ($client) use ($isCluster) {
    $found = [];
    foreach ($isCluster ? $client : [$client] as $part) {
        foreach (new Keyspace($part, 'page:*', 1000) as $key) {
            $found[$key] = true;
        }
    }
    return count($found);
};

for ($step = 0; ; $step++) {
    for ($lane = 0; $lane < $plan->lanes; $lane++) {
        $key = "step:$name:$lane:" . $step % $plan->counters;
        $report($lane, function ($client) use ($key) {
            $client->get($key);
            return $client->incr($key);
        });
    }
    [$readable, $none] = [[STDIN], null];
    if (stream_select($readable, $none, $none, 0, $plan->pause_ms * 1000)) {
        fgets(STDIN) or exit;
        $report('scan', $scan);
    }
}
