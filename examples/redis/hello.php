<?php
// Stores a greeting with phpredis 6 (`pecl install redis`), and reads it back.
$cache = new Redis(['host' => '127.0.0.1', 'port' => 6379, 'readTimeout' => 5]);
$cache->set('greeting', 'hello from PHP', ['ex' => 60]);
echo $cache->get('greeting'), "\n";
