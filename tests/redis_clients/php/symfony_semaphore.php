<?php
// Uses one of Symfony's semaphores through three Redis URLs, and prints the results as JSON.
//
//     php symfony_semaphore.php URL URL URL

use Symfony\Component\Semaphore\Exception\SemaphoreExpiredException;
use Symfony\Component\Semaphore\SemaphoreFactory;
use Symfony\Component\Semaphore\Store\StoreFactory;

require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Semaphore/autoload.php';
require 'Predis/autoload.php';

$factories = array_map(fn ($url) => new SemaphoreFactory(StoreFactory::createStore($url)), array_slice($argv, 1));
$permit = fn ($turn, $weight = 1, $ttl = 600) => $factories[$turn]->createSemaphore('export', 2, $weight, $ttl, false);

[$first, $second, $third] = $permits = [$permit(0), $permit(1), $permit(2)];
$results['acquired'] = array_map(fn ($each) => $each->acquire(), $permits);
$results['held'] = array_map(fn ($each) => $each->isAcquired(), $permits);
$first->release();
$results['heavy beside another'] = $permit(0, weight: 2)->acquire();
$results['after a release'] = $third->acquire();
$second->release();
$third->release();

[$refreshed, $forgotten] = [$permit(0, ttl: 3), $permit(1, ttl: 3)];
$results['brief'] = [$refreshed->acquire(), $forgotten->acquire()];
$refreshed->refresh(600);
sleep(4);
$results['after an expiry'] = [$permit(2)->acquire(), $permit(2)->acquire()];
$results['still held'] = [$refreshed->isAcquired(), $forgotten->isAcquired()];
try {
    $forgotten->refresh();
} catch (SemaphoreExpiredException) {
    $results['late refresh'] = 'expired';
}
echo json_encode($results);
