# A shop with two single points of failure. mended.yaml has none.
#
#   storm rehearse compose.yaml --machines machines.toml
#
# It also runs for real, without root or a registry:
#
#   seaworthy dev --workers 3        # in another terminal
#   seaworthy apply -f compose.yaml --wait
#   seaworthy cluster what-if
name: shop

# In place of an image: a tiny web server in Perl, which every Debian and Ubuntu has.
x-server: &server
  x-process: true
  x-state: none  # so that several replicas are safe
  restart: always
  command:
    - perl
    - -MIO::Socket::INET
    - -e
    - |
      $$SIG{PIPE} = "IGNORE";
      $$port = IO::Socket::INET->new(LocalPort => $$ENV{PORT}, Listen => 64, ReuseAddr => 1) or die;
      while ($$call = $$port->accept) {
        while (<$$call>) { last if /^\r?$$/ }
        print $$call "HTTP/1.0 200 OK\r\n\r\nHello from copy $$ENV{SEAWORTHY_SLOT}\n";
        close $$call;
      }
  healthcheck:
    test: [CMD, perl, -MIO::Socket::INET, -e, 'IO::Socket::INET->new("127.0.0.1:$$ENV{PORT}") or die']
    interval: 5s
    start_period: 10s

# An old copy stops only when a new one is healthy.
x-update: &update {order: start-first, failure_action: rollback}

services:
  web:
    <<: *server
    ports: ["8080:80"]
    deploy:
      update_config: *update
      replicas: 3

  checkout:
    <<: *server
    ports: ["8081:80"]
    deploy:
      update_config: *update
      replicas: 1

  search:
    <<: *server
    ports: ["8082:80"]
    deploy:
      update_config: *update
      replicas: 2
      placement:
        constraints: [node.hostname == w3]
