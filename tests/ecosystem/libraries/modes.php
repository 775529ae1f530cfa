<?php

// phpredis and Predis. See run.py.

declare(strict_types=1);

require 'Predis/autoload.php';

const TIMEOUT_S = 10;

/** @param Closure(): (Redis|RedisCluster|Predis\Client) $getClient */
function check(string $name, Closure $getClient, int $keys, int $attempts): void
{
    try {
        $client = $getClient();
        $isWritten = $client->incr($name) === (int) $client->get($name);
        $nodes = [$client];
        if ($name === 'Predis cluster') {
            // It refuses KEYS, but yields a client for each primary. No MOVED tells it that its list is old.
            $client->getConnection()->askSlotsMap();
            $nodes = $client;
        }
        $found = 0;
        foreach ($nodes as $node) {
            $found += count($node->keys('key:*'));
        }
        if (!$isWritten || $found !== $keys) {
            throw new UnexpectedValueException($name);
        }
    } catch (RedisException | RedisClusterException | Predis\PredisException $error) {
        if ($attempts === 1) {
            throw $error;
        }
        usleep(500_000);
        check($name, $getClient, $keys, $attempts - 1);
    }
}

/** @param string[] $hosts */
function findPrimary(string $scheme, array $hosts, int $port, ?string $password): string
{
    foreach ($hosts as $host) {
        // RedisSentinel cannot connect if it is given null as the password.
        $sentinel = new RedisSentinel("$scheme://$host", $port, TIMEOUT_S, null, 0, TIMEOUT_S, ...(array) $password);
        try {
            return $sentinel->getMasterAddrByName('mymaster')[0];
        } catch (RedisException) {
            continue;
        }
    }
    throw new RedisException('no Sentinel answers');
}

['hosts' => $hosts, 'port' => $port, 'password' => $password, 'ca' => $ca, 'keys' => $keys]
    = json_decode($argv[1], true);
[$scheme, $ssl] = $ca ? ['tls', ['cafile' => $ca]] : ['tcp', null];
if ($ca) {
    putenv("SSL_CERT_FILE=$ca"); // RedisSentinel takes no TLS options.
}

$connect = function (string $host) use ($scheme, $port, $password, $ssl): Redis {
    $client = new Redis();
    $context = array_filter(['auth' => $password, 'stream' => $ssl]);
    $client->connect("$scheme://$host", $port, TIMEOUT_S, null, 0, TIMEOUT_S, $context);
    return $client;
};
$keep = fn (object $client): Closure => fn (): object => $client;
$seeds = array_map(fn (string $host): string => "$host:$port", $hosts);
$parameters = array_filter(['scheme' => $scheme, 'password' => $password, 'ssl' => $ssl]);
$nodes = array_map(fn (string $host): array => ['host' => $host, 'port' => $port] + $parameters, $hosts);
// Predis drops the password of a Sentinel that is given as an array or a URI.
$sentinels = array_map(fn (array $node): object => new Predis\Connection\Parameters($node), $nodes);
$replication = ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $parameters];

$clients = [
    'phpredis single' => $keep($connect($hosts[1])),
    // These two never look for another primary, so each check gets a new client.
    'phpredis Sentinel' => fn (): Redis => $connect(findPrimary($scheme, $hosts, $port, $password)),
    'phpredis cluster' => fn (): object => new RedisCluster(null, $seeds, TIMEOUT_S, TIMEOUT_S, false, $password, $ssl),
    'Predis single' => $keep(new Predis\Client($nodes[1])),
    'Predis Sentinel' => $keep(new Predis\Client($sentinels, $replication)),
    'Predis cluster' => $keep(new Predis\Client($nodes, ['cluster' => 'redis', 'parameters' => $parameters])),
];
foreach ($clients as $name => $getClient) {
    check($name, $getClient, $keys, 1);
}
echo "ready\n";
fgets(STDIN);
foreach ($clients as $name => $getClient) {
    check($name, $getClient, $keys, 30);
    echo "ok $name\n";
}
