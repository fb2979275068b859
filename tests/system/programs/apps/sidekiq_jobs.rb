# An application of Sidekiq. Ruby runs it as the sender, and `sidekiq --require` as the worker.
# running.py describes its input and output.

require "sidekiq"

$stdout.sync = true
password = ENV["PASSWORD"]
servers = ENV["SERVERS"].split
options = {url: "redis://#{servers.first}/#{ENV["DB"]}", password: password}
if servers.size > 1
  options[:url] = "redis://mymaster/#{ENV["DB"]}"
  options[:sentinels] = servers.map do |address|
    host, port = address.split(":")
    {host: host, port: port.to_i, password: password}
  end
end
Sidekiq.configure_server { |config| config.redis = options }
Sidekiq.configure_client { |config| config.redis = options }

class Record
  include Sidekiq::Worker

  def perform(number)
    $stdout.write("done #{number}\n")
  end
end

unless Sidekiq.server?
  $stdin.each_line do |line|
    kind, number = line.split
    Record.set(queue: kind).perform_async(number.to_i)
    puts "ok"
  rescue StandardError => error
    puts "failed #{error.inspect}"
  end
end
