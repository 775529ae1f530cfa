# A job queue: Sidekiq. One worker process at each node. The producer finds the leader through any node, as through a Redis Sentinel.
require 'sidekiq'
require 'tempfile'

DURATION = Float(ENV.fetch('DURATION', 12)) # seconds in which jobs are added
PACE = Float(ENV.fetch('PACE', 200)) # jobs a second, at most

class Mail
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV.fetch('DONE'), "#{number} #{Time.now.to_f}\n", mode: 'a')
  end
end

def main(addresses)
  done = Tempfile.new('done')
  workers = addresses.map do |address|
    spawn({ 'REDIS_URL' => "redis://#{address}", 'DONE' => done.path },
          'sidekiq', '--require', __FILE__, '--concurrency', '5', '--timeout', '1', out: File::NULL)
  end
  sentinels = addresses.map { |address| { host: address.split(':')[0], port: address.split(':')[1].to_i } }
  Sidekiq.configure_client { |config| config.redis = { url: 'redis://mymaster', sentinels: sentinels } }

  added = 0
  finish = Time.now + DURATION
  while Time.now < finish
    Mail.perform_async(added)
    added += 1
    sleep 1 / PACE
  end
  lines = []
  200.times do
    lines = File.readlines(done.path).map(&:split)
    break if lines.map(&:first).uniq.size == added
    sleep 0.1
  end
  workers.each { |worker| Process.kill('TERM', worker) }
  workers.each { |worker| Process.wait(worker) }
  lost = added - lines.map(&:first).uniq.size
  abort "#{lost} of #{added} jobs were lost" if lost.positive?
  gap = lines.map { |line| line[1].to_f }.sort.each_cons(2).map { |earlier, later| later - earlier }.max
  puts "jobs #{added}, done twice #{lines.size - added}, longest gap #{gap.round(1)} s"
end

main(ARGV) if $PROGRAM_NAME == __FILE__
