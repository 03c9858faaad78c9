# The shop of compose.yaml after the rehearsal's advice: web has three replicas, and those of search
# are no longer bound to one machine. Only the machine of the database can still stop it.
#
#   storm rehearse mended.yaml --machines machines.toml --floating-ip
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
      replicas: 3

  search:
    <<: *server
    x-state: none
    expose: [80]
    deploy:
      update_config: *update
      replicas: 2
      placement:
        max_replicas_per_node: 1

  db:
    <<: *server
    expose: [5432]
    volumes: ["orders:/data"]
    x-backup: true
    deploy:
      update_config: {failure_action: rollback}

volumes:
  orders:
