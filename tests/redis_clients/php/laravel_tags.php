<?php
// Stores tagged entries through one node, flushes a tag through another, and prints what is left as JSON.
//
//     php laravel_tags.php phpredis|predis FIRST_PORT SECOND_PORT COUNT

use Illuminate\Cache\CacheManager;
use Illuminate\Config\Repository;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;

foreach (['Cache', 'Config', 'Container', 'Redis'] as $component) {
    require "Illuminate/$component/autoload.php";
}
require 'Predis/autoload.php';

// The prefixes and the database are those of a new Laravel application.
function cache_at(string $client, string $port)
{
    $app = new Container();
    $store = ['driver' => 'redis', 'connection' => 'cache'];
    $app['config'] = new Repository(['cache' => ['prefix' => 'laravel-cache-', 'stores' => ['redis' => $store]]]);
    $app['redis'] = new RedisManager($app, $client, [
        'options' => ['prefix' => 'laravel-database-'],
        'cache' => ['host' => '127.0.0.1', 'port' => (int) $port, 'database' => 1],
    ]);
    return (new CacheManager($app))->store('redis');
}

[, $client, $first, $second, $count] = $argv;
[$writer, $flusher] = [cache_at($client, $first), cache_at($client, $second)];
$names = array_map(fn ($number) => "page:$number", range(1, (int) $count));
$pages = $writer->tags(['pages', 'site-1']);
foreach ($names as $name) {
    $pages->put($name, 'old', 600);
}
$writer->tags('users')->forever('ada', 'kept');

$stored = fn () => count(array_filter($names, fn ($name) => $pages->get($name) === 'old'));
echo json_encode([
    'before' => $stored(),
    'flushed' => $flusher->tags(['pages', 'site-1'])->flush(),
    'after' => $stored(),
    'other' => $writer->tags('users')->get('ada'),
]);
