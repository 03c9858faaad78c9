FROM debian:12-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends patroni postgresql-15 python3-etcd \
    && rm -r /var/lib/apt/lists \
    && install -d -o postgres -g postgres /data
ENV PATH=/usr/lib/postgresql/15/bin:$PATH
USER postgres
