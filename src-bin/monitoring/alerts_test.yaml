# Tests of alerts.yaml at its limits: `promtool test rules alerts_test.yaml`.
#
# Each test has several clusters. `over` is just beyond the limit for long enough, `at` is exactly
# at the limit, and `new` has been beyond it for too short a time. Only `over` raises the alert.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  # In the cluster `dark`, no manager responds: there is no metric but `up`.
  - interval: 1m
    input_series:
      - { series: 'up{job="seaworthy",cluster="over",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="over",instance="n2"}', values: '1+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="over",instance="n1"}', values: '1+0x2 0+0x6' }
      - { series: 'seaworthy_raft_is_leader{cluster="over",instance="n2"}', values: '0+0x9' }
      - { series: 'up{job="seaworthy",cluster="dark",instance="n1"}', values: '0+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n2"}', values: '1+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="at",instance="n1"}', values: '0+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="at",instance="n2"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="new",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="new",instance="n1"}', values: '1+0x4 0+0x4' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyNoLeader",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="dark"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'up{job="seaworthy",cluster="over",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="over",instance="n2"}', values: '1+0x2 0+0x6' }
      - { series: 'up{job="seaworthy",cluster="over",instance="n3"}', values: '0+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n2"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n3"}', values: '0+0x9' }
      - { series: 'up{job="seaworthy",cluster="new",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="new",instance="n2"}', values: '1+0x4 0+0x4' }
      - { series: 'up{job="seaworthy",cluster="new",instance="n3"}', values: '0+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyQuorumLost",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'up{job="seaworthy",cluster="over",instance="n1"}', values: '0+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="new",instance="n1"}', values: '1+0x3 0+0x5' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyManagerDown",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # In the cluster `at`, the silent manager is down.
  - interval: 1m
    input_series:
      - { series: 'up{job="seaworthy",cluster="over",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="over",instance="n2"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="over",instance="n3"}', values: '1+0x9' }
      - { series: 'seaworthy_nodes_total{cluster="over",role="manager",status="silent"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n1"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n2"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="at",instance="n3"}', values: '0+0x9' }
      - { series: 'seaworthy_nodes_total{cluster="at",role="manager",status="silent"}', values: '1+0x9' }
      - { series: 'up{job="seaworthy",cluster="new",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_nodes_total{cluster="new",role="manager",status="silent"}', values: '0+0x3 1+0x5' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyManagerCutOff",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_raft_is_leader{cluster="over",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="over",instance="n2"}', values: '0+0x2 1+0x6' }
      - { series: 'seaworthy_raft_is_leader{cluster="at",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="at",instance="n2"}', values: '0+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="new",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_raft_is_leader{cluster="new",instance="n2"}', values: '0+0x4 1+0x4' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyTwoLeaders",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_raft_elections_total{cluster="over",instance="n1"}', values: '0+0x5 6+0x24' }
      - { series: 'seaworthy_raft_elections_total{cluster="at",instance="n1"}', values: '0+0x5 2+0x24' }
      - { series: 'seaworthy_raft_elections_total{cluster="at",instance="n2"}', values: '0+0x5 2+0x24' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyFrequentElections",alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_raft_replication_lag_entries{cluster="over",peer="n2"}', values: '5001+0x9' }
      - { series: 'seaworthy_raft_replication_lag_entries{cluster="at",peer="n2"}', values: '5000+0x9' }
      - { series: 'seaworthy_raft_replication_lag_entries{cluster="new",peer="n2"}', values: '0+0x4 5001+0x4' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyManagerBehind",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_stream_partitions_without_leader{cluster="over",instance="n1"}', values: '1+0x5' }
      - { series: 'seaworthy_stream_partitions_without_leader{cluster="at",instance="n1"}', values: '0+0x5' }
      - { series: 'seaworthy_stream_partitions_without_leader{cluster="new",instance="n1"}', values: '0+0x4 1+0x1' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyTopicUnavailable",alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_stream_under_replicated_partitions{cluster="over",instance="n1"}', values: '1+0x19' }
      - { series: 'seaworthy_stream_under_replicated_partitions{cluster="at",instance="n1"}', values: '0+0x19' }
      - { series: 'seaworthy_stream_under_replicated_partitions{cluster="new",instance="n1"}', values: '0+0x18 1+0x1' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyTopicUnderReplicated",alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # In the cluster `old`, more than a day has passed.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_data_lost{cluster="over"}', values: '0+0x5 1+0x1500' }
      - { series: 'seaworthy_data_lost{cluster="at"}', values: '0+0x1500' }
      - { series: 'seaworthy_data_lost{cluster="old"}', values: '1+0x1500' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyDataLost",alertstate="firing"})
        eval_time: 1444m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # In the cluster `health`, only health checks fail: they say that a node is not ready, not that a
  # request failed.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_http_requests_total{cluster="over",status="200",route="/v1/kv"}', values: '0+949x20' }
      - { series: 'seaworthy_http_requests_total{cluster="over",status="503",route="/v1/kv"}', values: '0+51x20' }
      - { series: 'seaworthy_http_requests_total{cluster="at",status="200",route="/v1/kv"}', values: '0+95x20' }
      - { series: 'seaworthy_http_requests_total{cluster="at",status="503",route="/v1/kv"}', values: '0+5x20' }
      - { series: 'seaworthy_http_requests_total{cluster="new",status="200",route="/v1/kv"}', values: '0+94x20' }
      - { series: 'seaworthy_http_requests_total{cluster="new",status="503",route="/v1/kv"}', values: '0+0x12 0+100x7' }
      - { series: 'seaworthy_http_requests_total{cluster="health",status="200",route="/v1/kv"}', values: '0+94x20' }
      - { series: 'seaworthy_http_requests_total{cluster="health",status="503",route="/health"}', values: '0+6x20' }
      - { series: 'seaworthy_kafka_requests_total{cluster="kafka",request="Produce",code="56"}', values: '0+6x20' }
      - { series: 'seaworthy_kafka_requests_total{cluster="at",request="Produce",code="6"}', values: '0+6x20' }
      - { series: 'seaworthy_etcd_requests_total{cluster="etcd",request="KV/Put",code="14"}', values: '0+6x20' }
      - { series: 'seaworthy_etcd_requests_total{cluster="at",request="KV/Put",code="3"}', values: '0+6x20' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyErrors",alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{cluster="etcd"}', value: 1 }
          - { labels: '{cluster="kafka"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
  # In the cluster `past`, no request has failed for 20 minutes. In `spike`, the errors have just
  # begun.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_http_requests_total{cluster="over",status="200",route="/v1/kv"}', values: '0+980x90' }
      - { series: 'seaworthy_http_requests_total{cluster="over",status="503",route="/v1/kv"}', values: '0+20x90' }
      - { series: 'seaworthy_http_requests_total{cluster="at",status="200",route="/v1/kv"}', values: '0+990x90' }
      - { series: 'seaworthy_http_requests_total{cluster="at",status="503",route="/v1/kv"}', values: '0+10x90' }
      - { series: 'seaworthy_http_requests_total{cluster="past",status="200",route="/v1/kv"}', values: '0+980x90' }
      - { series: 'seaworthy_http_requests_total{cluster="past",status="503",route="/v1/kv"}', values: '0+20x60 1200+0x29' }
      - { series: 'seaworthy_http_requests_total{cluster="spike",status="200",route="/v1/kv"}', values: '0+980x90' }
      - { series: 'seaworthy_http_requests_total{cluster="spike",status="503",route="/v1/kv"}', values: '0+0x74 0+50x15' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyErrorBudget",alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # Workers wait for assignments with a long poll: the cluster `poll` is healthy.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="over",le="1",route="/v1/kv"}', values: '0+98x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="over",le="10",route="/v1/kv"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="over",le="+Inf",route="/v1/kv"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="at",le="1",route="/v1/kv"}', values: '0+99x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="at",le="10",route="/v1/kv"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="at",le="+Inf",route="/v1/kv"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="new",le="1",route="/v1/kv"}', values: '0+100x14 1400+0x5' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="new",le="10",route="/v1/kv"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="new",le="+Inf",route="/v1/kv"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="poll",le="1",route="/v1/workers/{id}/assignments"}', values: '0+0x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="poll",le="10",route="/v1/workers/{id}/assignments"}', values: '0+100x20' }
      - { series: 'seaworthy_http_request_duration_seconds_bucket{cluster="poll",le="+Inf",route="/v1/workers/{id}/assignments"}', values: '0+100x20' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthySlowRequests",alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="over",le="0.5"}', values: '0+94x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="over",le="10"}', values: '0+100x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="over",le="+Inf"}', values: '0+100x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="at",le="0.5"}', values: '0+95x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="at",le="10"}', values: '0+100x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="at",le="+Inf"}', values: '0+100x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="new",le="0.5"}', values: '0+100x14 1400+0x5' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="new",le="10"}', values: '0+100x20' }
      - { series: 'seaworthy_raft_commit_duration_seconds_bucket{cluster="new",le="+Inf"}', values: '0+100x20' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthySlowCommits",alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="over",le="0.25"}', values: '0+98x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="over",le="10"}', values: '0+100x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="over",le="+Inf"}', values: '0+100x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="at",le="0.25"}', values: '0+99x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="at",le="10"}', values: '0+100x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="at",le="+Inf"}', values: '0+100x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="new",le="0.25"}', values: '0+100x14 1400+0x5' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="new",le="10"}', values: '0+100x20' }
      - { series: 'seaworthy_wal_sync_duration_seconds_bucket{cluster="new",le="+Inf"}', values: '0+100x20' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthySlowDisk",alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_disk_free_bytes{cluster="over"}', values: '199+0x9' }
      - { series: 'seaworthy_disk_size_bytes{cluster="over"}', values: '1000+0x9' }
      - { series: 'seaworthy_disk_free_bytes{cluster="at"}', values: '200+0x9' }
      - { series: 'seaworthy_disk_size_bytes{cluster="at"}', values: '1000+0x9' }
      - { series: 'seaworthy_disk_free_bytes{cluster="new"}', values: '500+0x4 199+0x4' }
      - { series: 'seaworthy_disk_size_bytes{cluster="new"}', values: '1000+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyDiskSpaceLow",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # Both disks lose 1000 bytes per minute: 5.76 million in four days.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_disk_free_bytes{cluster="over"}', values: '6000000-1000x500' }
      - { series: 'seaworthy_disk_free_bytes{cluster="at"}', values: '7000000-1000x500' }
      - { series: 'seaworthy_disk_free_bytes{cluster="new"}', values: '9000000+0x380 9000000-200000x40' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyDiskFullSoon",alertstate="firing"})
        eval_time: 420m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_read_only{cluster="over"}', values: '0+0x2 1+0x6' }
      - { series: 'seaworthy_read_only{cluster="at"}', values: '0+0x9' }
      - { series: 'seaworthy_read_only{cluster="new"}', values: '0+0x4 1+0x4' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyReadOnly",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_read_only{cluster="over",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_read_only{cluster="over",instance="n2"}', values: '0+0x2 1+0x6' }
      - { series: 'seaworthy_read_only{cluster="at",instance="n1"}', values: '1+0x9' }
      - { series: 'seaworthy_read_only{cluster="at",instance="n2"}', values: '0+0x9' }
      - { series: 'seaworthy_read_only{cluster="new"}', values: '0+0x4 1+0x4' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyWritesRefused",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # The cluster `large` has a log of 10 GiB, twice its state. The log of `state` is a little shorter.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_wal_segments_total{cluster="over"}', values: '101+0x30' }
      - { series: 'seaworthy_wal_segments_total{cluster="at"}', values: '100+0x30' }
      - { series: 'seaworthy_wal_segments_total{cluster="new"}', values: '50+0x10 101+0x19' }
      - { series: 'seaworthy_wal_segments_total{cluster="large"}', values: '640+0x30' }
      - { series: 'seaworthy_wal_size_bytes{cluster="large"}', values: '10737418240+0x30' }
      - { series: 'seaworthy_storage_size_bytes{cluster="large"}', values: '5368709120+0x30' }
      - { series: 'seaworthy_wal_segments_total{cluster="state"}', values: '639+0x30' }
      - { series: 'seaworthy_wal_size_bytes{cluster="state"}', values: '10720641024+0x30' }
      - { series: 'seaworthy_storage_size_bytes{cluster="state"}', values: '5368709120+0x30' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyLogTooLong",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{cluster="large"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
  # A pair without a primary; one with; one in a failover; a cluster that is not paired.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_site_epoch{pair="none",cluster="west"}', values: '1+0x9' }
      - { series: 'seaworthy_site_is_primary{pair="none",cluster="west"}', values: '0+0x9' }
      - { series: 'seaworthy_site_epoch{pair="one",cluster="east"}', values: '1+0x9' }
      - { series: 'seaworthy_site_is_primary{pair="one",cluster="east"}', values: '1+0x9' }
      - { series: 'seaworthy_site_epoch{pair="one",cluster="west"}', values: '1+0x9' }
      - { series: 'seaworthy_site_is_primary{pair="one",cluster="west"}', values: '0+0x9' }
      - { series: 'seaworthy_site_epoch{pair="short"}', values: '1+0x9' }
      - { series: 'seaworthy_site_is_primary{pair="short"}', values: '1+0x4 0 1' }
      - { series: 'seaworthy_site_epoch{pair="unpaired"}', values: '0+0x9' }
      - { series: 'seaworthy_site_is_primary{pair="unpaired"}', values: '0+0x9' }
    promql_expr_test:
      - expr: group by (pair) (ALERTS{alertname="SeaworthyNoPrimarySite",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{pair="none"}', value: 1 }
  # The manager with the newest state counts: another one may be cut off.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_site_lag_seconds{cluster="over"}', values: '5.1+0x9' }
      - { series: 'seaworthy_site_lag_seconds{cluster="at"}', values: '5+0x9' }
      - { series: 'seaworthy_site_lag_seconds{cluster="no-copy"}', values: '-1+0x9' }
      - { series: 'seaworthy_site_lag_seconds{cluster="primary"}', values: '0+0x9' }
      - { series: 'seaworthy_site_lag_seconds{cluster="short"}', values: '1+0x4 20 1' }
      - { series: 'seaworthy_site_lag_seconds{cluster="cut",instance="a"}', values: '1+0x9' }
      - { series: 'seaworthy_site_lag_seconds{cluster="cut",instance="b"}', values: '60+60x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyStandbyBehind",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="no-copy"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
  # A problem that lasts, and a restart of the witness.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_site_witness_has_problem{cluster="long"}', values: '0+0x3 1+0x5' }
      - { series: 'seaworthy_site_witness_has_problem{cluster="short"}', values: '0+0x4 1 0' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyWitnessProblem",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="long"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_nodes_total{cluster="over",role="worker",status="down"}', values: '1+0x9' }
      - { series: 'seaworthy_nodes_total{cluster="at",role="worker",status="down"}', values: '0+0x9' }
      - { series: 'seaworthy_nodes_total{cluster="new",role="worker",status="down"}', values: '0+0x4 1+0x4' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyWorkerDown",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_worker_problems{cluster="over"}', values: '1+0x5' }
      - { series: 'seaworthy_worker_problems{cluster="at"}', values: '0+0x5' }
      - { series: 'seaworthy_worker_problems{cluster="new"}', values: '0+0x3 1 1' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyWorkerDegraded",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # In the cluster `once`, the heartbeats were late a single time.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_worker_suspicion_phi{cluster="over"}', values: '0 8.1 0 8.1 0 8.1 0 8.1 0 8.1 0 8.1 0 8.1 0 8.1' }
      - { series: 'seaworthy_worker_suspicion_phi{cluster="at"}', values: '8+0x15' }
      - { series: 'seaworthy_worker_suspicion_phi{cluster="once"}', values: '0+0x5 9 0+0x8' }
      - { series: 'seaworthy_worker_suspicion_phi{cluster="new"}', values: '0+0x8 9+0x6' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyHeartbeatsLate",alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_task_pending_oldest_seconds{cluster="over"}', values: '301+0x5' }
      - { series: 'seaworthy_task_pending_oldest_seconds{cluster="at"}', values: '300+0x5' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyTaskWaits",alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # In the cluster `few`, all new tasks fail, but there are only two.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_tasks_failed_total{cluster="over"}', values: '0+1x30' }
      - { series: 'seaworthy_scheduling_latency_seconds_count{cluster="over"}', values: '0+9x30' }
      - { series: 'seaworthy_tasks_failed_total{cluster="at"}', values: '0+1x30' }
      - { series: 'seaworthy_scheduling_latency_seconds_count{cluster="at"}', values: '0+10x30' }
      - { series: 'seaworthy_tasks_failed_total{cluster="few"}', values: '0+0x9 1+0x4 2+0x15' }
      - { series: 'seaworthy_scheduling_latency_seconds_count{cluster="few"}', values: '0+0x9 1+0x4 2+0x15' }
      - { series: 'seaworthy_tasks_failed_total{cluster="new"}', values: '0+0x16 9+0x8' }
      - { series: 'seaworthy_scheduling_latency_seconds_count{cluster="new"}', values: '0+0x16 9+0x8' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyTasksFail",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_worker_cpus{cluster="over"}', values: '1000+0x30' }
      - { series: 'seaworthy_worker_cpus_reserved{cluster="over"}', values: '851+0x30' }
      - { series: 'seaworthy_worker_cpus{cluster="at"}', values: '1000+0x30' }
      - { series: 'seaworthy_worker_cpus_reserved{cluster="at"}', values: '850+0x30' }
      - { series: 'seaworthy_worker_cpus{cluster="new"}', values: '100+0x30' }
      - { series: 'seaworthy_worker_cpus_reserved{cluster="new"}', values: '50+0x10 86+0x19' }
      - { series: 'seaworthy_worker_memory_bytes{cluster="memory"}', values: '100+0x30' }
      - { series: 'seaworthy_worker_memory_reserved_bytes{cluster="memory"}', values: '86+0x30' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyWorkersFull",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{cluster="memory"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
  # One worker that cannot reach a task is enough. In a rollout, tasks drain for a moment.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_traffic_is_reachable{cluster="over",instance="w1",service="web",task="1"}', values: '1+0x9' }
      - { series: 'seaworthy_traffic_is_reachable{cluster="over",instance="w2",service="web",task="1"}', values: '0+0x9' }
      - { series: 'seaworthy_traffic_is_reachable{cluster="at",instance="w1",service="web",task="1"}', values: '1+0x9' }
      - { series: 'seaworthy_traffic_is_reachable{cluster="new",instance="w1",service="web",task="1"}', values: '1+0x2 0+0x6' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyBreakerOpen",alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # N-A2. One test after a restart of a task is normal.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_traffic_breakers{cluster="over",service="web",state="half_open"}', values: '0 1 0 1 0 1 0+0x3' }
      - { series: 'seaworthy_traffic_breakers{cluster="at",service="web",state="half_open"}', values: '0 1 0 0 0 1 0+0x3' }
      - { series: 'seaworthy_traffic_breakers{cluster="open",service="web",state="open"}', values: '1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyBreakerProbing",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # N-A3. A quotient of rates is not exact, so these are just below and above each limit.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_traffic_calls_total{cluster="under",service="web"}', values: '0+10000x20' }
      - { series: 'seaworthy_traffic_call_errors_total{cluster="under",service="web"}', values: '0+99x20' }
      - { series: 'seaworthy_traffic_calls_total{cluster="over",service="web"}', values: '0+10000x20' }
      - { series: 'seaworthy_traffic_call_errors_total{cluster="over",service="web"}', values: '0+101x20' }
      - { series: 'seaworthy_traffic_calls_total{cluster="below",service="web"}', values: '0+10000x20' }
      - { series: 'seaworthy_traffic_call_errors_total{cluster="below",service="web"}', values: '0+499x20' }
      - { series: 'seaworthy_traffic_calls_total{cluster="above",service="web"}', values: '0+10000x20' }
      - { series: 'seaworthy_traffic_call_errors_total{cluster="above",service="web"}', values: '0+501x20' }
      - { series: 'seaworthy_traffic_calls_total{cluster="new",service="web"}', values: '0+10000x20' }
      - { series: 'seaworthy_traffic_call_errors_total{cluster="new",service="web"}', values: '0+0x12 5000+5000x7' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceErrors",alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{cluster="above"}', value: 1 }
          - { labels: '{cluster="below"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceFails",alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{cluster="above"}', value: 1 }
  # N-A4.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="under",service="web",le="0.2"}', values: '0+951x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="under",service="web",le="0.5"}', values: '0+1000x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="under",service="web",le="1"}', values: '0+1000x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="under",service="web",le="+Inf"}', values: '0+1000x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="over",service="web",le="0.2"}', values: '0+949x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="over",service="web",le="0.5"}', values: '0+951x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="over",service="web",le="1"}', values: '0+1000x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="over",service="web",le="+Inf"}', values: '0+1000x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="above",service="web",le="0.2"}', values: '0+900x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="above",service="web",le="0.5"}', values: '0+949x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="above",service="web",le="1"}', values: '0+1000x20' }
      - { series: 'seaworthy_traffic_call_duration_seconds_bucket{cluster="above",service="web",le="+Inf"}', values: '0+1000x20' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceSlow",alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{cluster="above"}', value: 1 }
          - { labels: '{cluster="over"}', value: 1 }
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceVerySlow",alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{cluster="above"}', value: 1 }
  # N-A11. The budget is that of all workers together.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_traffic_slo_objective_ratio{cluster="under",service="web"}', values: '0.99+0x9' }
      - { series: 'seaworthy_traffic_slo_window_calls{cluster="under",service="web",instance="w1"}', values: '9900+0x9' }
      - { series: 'seaworthy_traffic_slo_window_calls{cluster="under",service="web",instance="w2"}', values: '100+0x9' }
      - { series: 'seaworthy_traffic_slo_window_bad_calls{cluster="under",service="web",instance="w2"}', values: '79+0x9' }
      - { series: 'seaworthy_traffic_slo_objective_ratio{cluster="over",service="web"}', values: '0.99+0x9' }
      - { series: 'seaworthy_traffic_slo_window_calls{cluster="over",service="web",instance="w1"}', values: '9900+0x9' }
      - { series: 'seaworthy_traffic_slo_window_calls{cluster="over",service="web",instance="w2"}', values: '100+0x9' }
      - { series: 'seaworthy_traffic_slo_window_bad_calls{cluster="over",service="web",instance="w2"}', values: '81+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceBudgetLow",alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # N-A11. Both the last hour and the last five minutes must be bad.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_traffic_slo_objective_ratio{cluster="under",service="web"}', values: '0.99+0x70' }
      - { series: 'seaworthy_traffic_slo_calls_total{cluster="under",service="web"}', values: '0+1000x70' }
      - { series: 'seaworthy_traffic_slo_bad_calls_total{cluster="under",service="web"}', values: '0+143x70' }
      - { series: 'seaworthy_traffic_slo_objective_ratio{cluster="over",service="web"}', values: '0.99+0x70' }
      - { series: 'seaworthy_traffic_slo_calls_total{cluster="over",service="web"}', values: '0+1000x70' }
      - { series: 'seaworthy_traffic_slo_bad_calls_total{cluster="over",service="web"}', values: '0+145x70' }
      - { series: 'seaworthy_traffic_slo_objective_ratio{cluster="ended",service="web"}', values: '0.99+0x70' }
      - { series: 'seaworthy_traffic_slo_calls_total{cluster="ended",service="web"}', values: '0+1000x70' }
      - { series: 'seaworthy_traffic_slo_bad_calls_total{cluster="ended",service="web"}', values: '0+500x60 30000+0x9' }
      - { series: 'seaworthy_traffic_slo_objective_ratio{cluster="new",service="web"}', values: '0.99+0x70' }
      - { series: 'seaworthy_traffic_slo_calls_total{cluster="new",service="web"}', values: '0+1000x70' }
      - { series: 'seaworthy_traffic_slo_bad_calls_total{cluster="new",service="web"}', values: '0+0x64 500+500x5' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceBudgetBurns",alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  # Prometheus has targets, but none in the right job.
  - interval: 1m
    input_series:
      - { series: 'up{job="other"}', values: '1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyNotMonitored",alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{}', value: 1 }

  # The texts of alerts, with each kind of template.
  - interval: 1m
    input_series:
      - { series: 'seaworthy_disk_free_bytes{instance="n1:8001"}', values: '123+0x9' }
      - { series: 'seaworthy_disk_size_bytes{instance="n1:8001"}', values: '1000+0x9' }
      - { series: 'seaworthy_task_pending_oldest_seconds', values: '754+0x9' }
    alert_rule_test:
      - alertname: SeaworthyDiskSpaceLow
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: 'n1:8001' }
            exp_annotations:
              summary: The disk of n1:8001 has 12.3% free space
              description: Free or add space. Never delete files in the data directory.
              runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthydiskspacelow
      - alertname: SeaworthyTaskWaits
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A task has waited for a worker for 12m 34s
              description: >-
                `seaworthy service ls` shows which service is missing replicas, and `seaworthy
                service explain NAME` shows why.
              runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthytaskwaits
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="records_refused",severity="failure"}', values: '0+0x6 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="records_refused",severity="failure"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="records_refused",severity="failure"}', values: '0+0x7 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyRecordsRefused",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="service_down",severity="failure"}', values: '0+0x5 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="service_down",severity="failure"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="service_down",severity="failure"}', values: '0+0x6 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyServiceDown",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="archive_lags",severity="warning"}', values: '0+0x5 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="archive_lags",severity="warning"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="archive_lags",severity="warning"}', values: '0+0x6 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyArchiveLags",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="backup_failed",severity="warning"}', values: '0+0x5 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="backup_failed",severity="warning"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="backup_failed",severity="warning"}', values: '0+0x6 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyBackupFailed",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="backup_overdue",severity="warning"}', values: '0+0x5 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="backup_overdue",severity="warning"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="backup_overdue",severity="warning"}', values: '0+0x6 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyBackupOverdue",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="memory_short",severity="warning"}', values: '0+0x2 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="memory_short",severity="warning"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="memory_short",severity="warning"}', values: '0+0x3 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyMemoryShort",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="read_only",severity="failure"}', values: '0+0x2 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="at",kind="read_only",severity="failure"}', values: '0+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="read_only",severity="failure"}', values: '0+0x3 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="own",kind="no_leader",severity="failure"}', values: '1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyDegraded",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="corruption",severity="warning"}', values: '0+0x7 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="corruption",severity="warning"}', values: '0+0x8 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyCorruption",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="webhook_fails",severity="warning"}', values: '0+0x5 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="webhook_fails",severity="warning"}', values: '0+0x6 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyWebhookFails",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="volume_lost"}', values: '0+0x5 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="volume_lost"}', values: '0+0x6 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyVolumeUnavailable",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'seaworthy_health_conditions{cluster="over",kind="volume_degraded"}', values: '0+0x2 1+0x9' }
      - { series: 'seaworthy_health_conditions{cluster="new",kind="volume_degraded"}', values: '0+0x3 1+0x9' }
    promql_expr_test:
      - expr: group by (cluster) (ALERTS{alertname="SeaworthyVolumeAtRisk",alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="over"}', value: 1 }
