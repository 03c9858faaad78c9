# A shop with a database. Two of its three machines can stop it; in mended.yaml, only one can.
#
#   storm rehearse compose.yaml --machines machines.toml
#
# It also runs for real, without root or a registry:
#
#   seaworthy dev --workers 3        # in another terminal
#   seaworthy apply -f compose.yaml --wait
#   seaworthy cluster what-if
name: shop

# In place of each image: a tiny web server in Perl, which every Debian and Ubuntu has.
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
        print $$call "HTTP/1.0 200 OK\r\n\r\nHello from replica $$ENV{SEAWORTHY_SLOT}\n";
        close $$call;
      }
  healthcheck:
    test: [CMD, perl, -MIO::Socket::INET, -e, 'IO::Socket::INET->new("127.0.0.1:$$ENV{PORT}") or die']
    interval: 5s
    start_period: 10s

# An old replica stops only when a new one is healthy.
x-update: &update {order: start-first, failure_action: rollback}

services:
  web:
    <<: *server
    x-state: none
    ports: ["8080:80"]
    depends_on: [db, search]
    deploy:
      update_config: *update
      replicas: 1

  search:
    <<: *server
    x-state: none
    expose: [80]
    deploy:
      update_config: *update
      replicas: 2
      placement:
        constraints: [node.hostname == w3]

  db:
    <<: *server
    expose: [5432]
    volumes: ["orders:/data"]

volumes:
  orders:
