# Debian's programs for `ci/compat/docker/run`. Only their images name volumes.
services:
  web:
    image: nginx
    ports: ["18081:80"]
    configs: [{source: site, target: /etc/nginx/conf.d/default.conf}]
  origin:
    image: nginx
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: example, VERSION: $VERSION}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  cache:
    image: redis:alpine
    environment: {VERSION: $VERSION}
    healthcheck: {test: redis-cli ping, interval: 1s, start_period: 2m}
  java:
    image: java
    init: true
    command: sleep 600
    mem_limit: 256m
    cpus: 1
configs:
  site:
    content: |
      server {
        resolver 127.0.0.11;
        location / { set $$origin origin; proxy_pass http://$$origin; }
      }
