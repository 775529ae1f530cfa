# redis-rb. See run.py.
require 'json'
require 'redis'

SETTINGS = JSON.parse(ARGV[0])
options = { password: SETTINGS['password'], timeout: 10 }.compact
options.merge!(ssl: true, ssl_params: { ca_file: SETTINGS['ca'] }) if SETTINGS['ca']
nodes = SETTINGS['hosts'].map { |host| { host: host, port: SETTINGS['port'], password: SETTINGS['password'] }.compact }

def check(name, client, attempts)
  raise name unless client.incr(name) == client.get(name).to_i && client.keys('key:*').size == SETTINGS['keys']
rescue Redis::BaseError, OpenSSL::SSL::SSLError
  raise if (attempts -= 1).zero?

  sleep 0.5
  retry
end

clients = {
  'redis-rb single' => Redis.new(**nodes[1].merge(options)),
  'redis-rb Sentinel' => Redis.new(host: 'mymaster', sentinels: nodes, **options),
  'redis-rb Sentinel replica' => Redis.new(host: 'mymaster', sentinels: nodes, role: :slave, **options),
  'redis-rb cluster' => Redis.new(cluster: nodes, **options)
}
clients.each { |name, client| check(name, client, 1) }
$stdout.sync = true
puts 'ready'
$stdin.gets
clients.each do |name, client|
  check(name, client, 30)
  puts "ok #{name}"
end
