# The containers that `ci/compat/docker/run` looks into. VERSION changes for the update.
services:
  plain:
    image: probe
  set:
    image: probe
    hostname: own
    user: app
    group_add: ["44"]
    working_dir: /www
    environment: {GREETING: "two words", PROJECT: $COMPOSE_PROJECT_NAME}
    init: true
    read_only: true
    tmpfs: ["/scratch:size=1m"]
    shm_size: 2m
    mem_limit: 256m
    cpus: 0.5
    pids_limit: 100
    ulimits: {nofile: {soft: 100, hard: 200}}
    cap_drop: [ALL]
    cap_add: [CHOWN]
    security_opt: ["no-new-privileges:true"]
    extra_hosts: ["fixed.example:192.0.2.7"]
  terminal:
    image: probe
    tty: true
    stdin_open: true
    logging: {driver: json-file, options: {max-size: 1m, max-file: "2"}}
  data:
    image: probe:volume
    environment: {VERSION: $VERSION}
    volumes: ["named:/named", "/anonymous", "./empty:/project"]
  mounts:
    image: probe
    links: ["plain:linked"]
    secrets: [key]
    volumes:
      - twice:/first
      - twice:/second
      - bare:/filled:nocopy
      - ./outer:/outer
      - ./outer/inner:/inner
      - ./hiding:/www
      - ./key:/key:ro
      - $HERE/missing/path:/path
  heir:
    image: probe
    volumes_from: ["mounts:ro"]
    pid: host
  greedy:
    image: probe
    mem_limit: 16m
    restart: "no"
    command: sh -c 'until [ -e /tmp/grow ]; do sleep 1; done; exec tail /dev/zero'
  server:
    image: probe
    deploy: {replicas: 2}
    networks: {default: {aliases: [alias]}, back: }
  hidden:
    image: probe
    networks: [back]
  published:
    image: probe
    ports: ["127.0.0.1:18080:9000"]
secrets:
  key: {file: key}
volumes:
  named:
  twice:
  bare:
networks:
  back:
