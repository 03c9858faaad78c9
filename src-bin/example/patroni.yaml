# PostgreSQL with automatic failover on three machines: Patroni on the built-in etcd.
#
#   PASSWORD=... seaworthy apply -f patroni.yaml --wait
#
# Applications of this stack write to primary:5432, and may read from replica:5432.
name: pg
services:
  etcd:
    x-builtin: etcd
    image: quay.io/coreos/etcd:v3.5.21
  db:
    build: {context: ., dockerfile: patroni.Dockerfile}
    command: [patroni, /patroni.yml]
    environment:
      PATRONI_NAME: 'db{{.Task.Slot}}'
      PATRONI_RESTAPI_CONNECT_ADDRESS: '{{.Service.Name}}-{{.Task.Slot}}:8008'
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: '{{.Service.Name}}-{{.Task.Slot}}:5432'
    configs: [{source: patroni, target: /patroni.yml}]
    volumes: ['data:/data']
    x-state: replicated
    x-aliases:
      primary: GET :8008/primary
      replica: GET :8008/replica
    # A rollout waits for each replica. The start period must cover a full copy of the database.
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], interval: 10s, retries: 30, start_period: 24h}
    stop_grace_period: 2m
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
volumes:
  data: {x-per-replica: true}
configs:
  patroni:
    content: |
      scope: pg
      restapi:
        listen: 0.0.0.0:8008
        authentication: {username: patroni, password: '${PASSWORD:?}'}
      etcd3: {hosts: 'etcd:2379', use_proxies: true}
      bootstrap:
        # A commit waits for a replica, so that a failover loses none.
        dcs: {synchronous_mode: true, postgresql: {use_pg_rewind: true}}
        initdb: [data-checksums, encoding: UTF8]
      postgresql:
        listen: 0.0.0.0:5432
        data_dir: /data/pg
        pgpass: /tmp/pgpass
        parameters: {unix_socket_directories: /tmp}
        pg_hba: [local all all trust, host all all all md5, host replication all all md5]
        authentication:
          superuser: {username: postgres, password: '${PASSWORD:?}'}
          replication: {username: replicator, password: '${PASSWORD:?}'}
