# Alert rules for Prometheus. docs/operate/handbook/alerts.md says what to do for each alert.
#
# The managers must be in a job called `seaworthy` (docs/operate/install.md). If one Prometheus watches
# several clusters, give the targets of each one a label `cluster`.
# `critical`: users notice, or soon will. `warning`: look at it during the day.
groups:
  - name: seaworthy-managers
    rules:
      - alert: SeaworthyNoLeader
        expr: >-
          count by (cluster) (up{job="seaworthy"})
          unless sum by (cluster) (seaworthy_raft_is_leader) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader: writes fail"
          description: "Tasks keep running. Run `seaworthy cluster health` and start managers until quorum is restored."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthynoleader
      - alert: SeaworthyQuorumLost
        expr: >-
          sum by (cluster) (up{job="seaworthy"}) <= count by (cluster) (up{job="seaworthy"}) / 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Only {{ $value }} managers respond: quorum is lost"
          description: "Start managers, in any order. Do not delete data or create a new cluster."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyquorumlost
      - alert: SeaworthyManagerDown
        expr: >-
          up{job="seaworthy"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Manager {{ $labels.instance }} does not respond"
          description: "The other managers keep working. Start it before a second one fails."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthymanagerdown
      - alert: SeaworthyManagerCutOff
        expr: >-
          max by (cluster) (seaworthy_nodes_total{role="manager",status="silent"})
          > sum by (cluster) (up{job="seaworthy"} == bool 0)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The leader cannot reach {{ $value }} managers, although more of them are running"
          description: "Check the network between the managers, port 8101."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthymanagercutoff
      - alert: SeaworthyTwoLeaders
        expr: >-
          sum by (cluster) (seaworthy_raft_is_leader) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} managers claim to be the leader"
          description: "A leader without quorum steps down within seconds, so these managers belong to different clusters."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthytwoleaders
      - alert: SeaworthyFrequentElections
        expr: >-
          sum by (cluster) (increase(seaworthy_raft_elections_total[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} elections within 15 minutes"
          description: "Each one delays writes. Usual causes are slow disks and lossy networks."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyfrequentelections
      - alert: SeaworthyManagerBehind
        expr: >-
          max by (cluster, peer) (seaworthy_raft_replication_lag_entries) > 5000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Manager {{ $labels.peer }} is {{ $value }} entries behind the leader"
          description: "It cannot replace the leader. Check its disk and its network."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthymanagerbehind
      - alert: SeaworthyTopicUnavailable
        expr: >-
          max by (cluster) (seaworthy_stream_partitions_without_leader) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no leader"
          description: "They cannot be read or written. Start the managers that have their replicas."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthytopicunavailable
      - alert: SeaworthyTopicUnderReplicated
        expr: >-
          sum by (cluster) (seaworthy_stream_under_replicated_partitions) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          description: "Records are safe, but another failure can make them unavailable."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthytopicunderreplicated
      - alert: SeaworthyBackupFailed
        expr: >-
          min by (cluster) (seaworthy_health_conditions{kind="backup_failed"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The last backup has failed"
          description: "`seaworthy backup schedule show` prints the error and the last successful backup."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthybackupfailed
      - alert: SeaworthyBackupOverdue
        expr: >-
          min by (cluster) (seaworthy_health_conditions{kind="backup_overdue"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "No scheduled backup has succeeded for two intervals"
          description: "`seaworthy backup schedule show` prints the error and the last successful backup."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthybackupoverdue
      - alert: SeaworthyArchiveLags
        expr: >-
          min by (cluster) (seaworthy_health_conditions{kind="archive_lags"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The topic archive is minutes behind"
          description: "A restore would lose these records. `seaworthy backup archive` prints why."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyarchivelags
      - alert: SeaworthyDataLost
        expr: >-
          seaworthy_data_lost == 1 unless seaworthy_data_lost offset 1d == 1
        labels: { severity: warning }
        annotations:
          summary: "The log of manager {{ $labels.instance }} was corrupt or missing at startup"
          description: "It has rejoined automatically. Check its disk. This alert clears after a day."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthydatalost
  # These follow the conditions that `seaworthy cluster health` lists.
  - name: seaworthy-health
    rules:
      - alert: SeaworthyRecordsRefused
        expr: >-
          max by (cluster) (seaworthy_health_conditions{kind="records_refused"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} topics reject records because their managers are out of space"
          description: "Free up space or reduce retention. Producers resume automatically."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyrecordsrefused
      - alert: SeaworthyServiceDown
        expr: >-
          min by (cluster) (seaworthy_health_conditions{kind="service_down"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} services have no running tasks"
          description: "`seaworthy cluster health` lists them, and `seaworthy service explain NAME` shows why."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyservicedown
      - alert: SeaworthyVolumeUnavailable
        expr: >-
          min by (cluster, kind) (seaworthy_health_conditions{
          kind=~"volume_lost|volume_unavailable"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicated volumes have no quorum"
          description: "`seaworthy cluster health` lists them and explains what to do."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyvolumeunavailable
      - alert: SeaworthyVolumeAtRisk
        expr: >-
          min by (cluster, kind) (seaworthy_health_conditions{
          kind=~"volume_degraded|volume_corrupt|volume_nearly_full|volume_cannot_grow|storage_disk_low"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replicated volumes need attention: {{ $labels.kind }}"
          description: "`seaworthy cluster health` lists them and explains what to do."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyvolumeatrisk
      - alert: SeaworthyMemoryShort
        expr: >-
          max by (cluster, instance) (seaworthy_health_conditions{kind="memory_short"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Clients of {{ $labels.instance }} are waiting for memory or being rejected"
          description: "Find clients that do not read their responses, or raise `limits.memory_bytes`."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthymemoryshort
      - alert: SeaworthyCorruption
        expr: >-
          max by (cluster, instance) (seaworthy_health_conditions{kind="corruption"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Manager {{ $labels.instance }} has found corrupt or missing data"
          description: "Its log shows which file. Check that disk, then run `seaworthy cluster verify`."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthycorruption
      - alert: SeaworthyWebhookFails
        expr: >-
          max by (cluster, instance) (seaworthy_health_conditions{kind="webhook_fails"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Manager {{ $labels.instance }} cannot notify a webhook"
          description: "`seaworthy cluster health` shows the webhook and the error."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthywebhookfails
      # Every failure that has no rule of its own.
      - alert: SeaworthyDegraded
        expr: >-
          max by (cluster, kind) (seaworthy_health_conditions{severity="failure",
          kind!~"volume_lost|volume_unavailable",
          kind!~"no_leader|disk_full|site_not_writable|requests_fail|topic_unavailable|records_refused|service_down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster is not healthy: {{ $labels.kind }}"
          description: "`seaworthy cluster health` explains what to do."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthydegraded
  - name: seaworthy-requests
    rules:
      - alert: SeaworthyErrors
        expr: >-
          sum by (cluster) (rate(seaworthy_http_requests_total{status=~"5..",route!~"/health.*"}[5m]))
          / sum by (cluster) (rate(seaworthy_http_requests_total{route!~"/health.*"}[5m])) > 0.05
          or sum by (cluster) (rate(seaworthy_kafka_requests_total{request="Produce",code=~"-1|7|56"}[5m]))
          / sum by (cluster) (rate(seaworthy_kafka_requests_total{request="Produce"}[5m])) > 0.05
          or sum by (cluster) (rate(seaworthy_etcd_requests_total{code=~"4|14"}[5m]))
          / sum by (cluster) (rate(seaworthy_etcd_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of HTTP, Kafka or etcd requests are failing"
          description: "`seaworthy cluster health` shows the cause."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyerrors
      - alert: SeaworthyErrorBudget
        expr: >-
          (sum by (cluster) (rate(seaworthy_http_requests_total{status=~"5..",route!~"/health.*"}[1h]))
          / sum by (cluster) (rate(seaworthy_http_requests_total{route!~"/health.*"}[1h])) > 0.01)
          and (sum by (cluster) (rate(seaworthy_http_requests_total{status=~"5..",route!~"/health.*"}[5m]))
          / sum by (cluster) (rate(seaworthy_http_requests_total{route!~"/health.*"}[5m])) > 0.01)
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests failed in the last hour"
          description: "At this rate, a monthly error budget of 0.1% is used up in three days."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyerrorbudget
      - alert: SeaworthySlowRequests
        expr: >-
          histogram_quantile(0.99, sum by (cluster, route, le) (
          rate(seaworthy_http_request_duration_seconds_bucket{route=~"/v1/(kv|txn|leases|sessions|services).*"}[5m]))) > 1
          or histogram_quantile(0.99, sum by (cluster, request, le) (
          rate(seaworthy_kafka_request_duration_seconds_bucket{request=~"Produce|OffsetCommit"}[5m]))) > 1
          or histogram_quantile(0.99, sum by (cluster, request, le) (
          rate(seaworthy_etcd_request_duration_seconds_bucket{request=~"KV/.*"}[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "1% of requests ({{ $labels.route }}{{ $labels.request }}) take {{ $value | humanizeDuration }} or longer"
          description: "Check the commit latency and disk alerts first."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyslowrequests
      - alert: SeaworthySlowCommits
        expr: >-
          histogram_quantile(0.95, sum by (cluster, le) (
          rate(seaworthy_raft_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "5% of writes take {{ $value | humanizeDuration }} or longer to commit"
          description: "A majority of the managers have slow disks, or the network between the managers is slow."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyslowcommits
  - name: seaworthy-disks
    rules:
      - alert: SeaworthySlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (cluster, instance, le) (
          rate(seaworthy_wal_sync_duration_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync the log"
          description: "If this manager is the leader, transfer leadership with `seaworthy cluster transfer`."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyslowdisk
      - alert: SeaworthyDiskSpaceLow
        expr: >-
          seaworthy_disk_free_bytes / seaworthy_disk_size_bytes < 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space"
          description: "Free or add space. Never delete files in the data directory."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthydiskspacelow
      - alert: SeaworthyDiskFullSoon
        expr: >-
          predict_linear(seaworthy_disk_free_bytes[6h], 4 * 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four days"
          description: "Free or add space. Never delete files in the data directory."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthydiskfullsoon
      - alert: SeaworthyReadOnly
        expr: >-
          seaworthy_read_only == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Manager {{ $labels.instance }} will not act as leader because its disk is nearly full"
          description: "Free or add space. The manager recovers automatically."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyreadonly
      - alert: SeaworthyWritesRefused
        expr: >-
          min by (cluster) (seaworthy_read_only) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "All managers reject writes because their disks are nearly full"
          description: "Free or add space on one of them. Writes resume automatically."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthywritesrefused
      - alert: SeaworthyLogTooLong
        expr: >-
          seaworthy_wal_segments_total > 100
          unless seaworthy_wal_size_bytes < 2 * (seaworthy_storage_size_bytes > 256 * 2^20)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The log of {{ $labels.instance }} has {{ $value }} files"
          description: "Snapshots are failing, or a snapshot transfer to another manager is not finishing."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthylogtoolong
  # One Prometheus must watch both sites. With several pairs, give their targets a label `pair`.
  - name: seaworthy-sites
    rules:
      - alert: SeaworthyNoPrimarySite
        expr: >-
          count by (pair) (seaworthy_site_epoch > 0)
          unless sum by (pair) (seaworthy_site_is_primary) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Neither site accepts writes"
          description: "Run `seaworthy site status` on both sites. Repair the primary, or fail over."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthynoprimarysite
      - alert: SeaworthyStandbyBehind
        expr: >-
          min by (cluster) (seaworthy_site_lag_seconds) > 5
          or max by (cluster) (seaworthy_site_lag_seconds) < 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The standby site is more than 5 seconds behind, or has no complete copy"
          description: "A failover would lose more than usual, or is not possible. `seaworthy site status` shows why."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthystandbybehind
      - alert: SeaworthyWitnessProblem
        expr: >-
          min by (cluster) (seaworthy_site_witness_has_problem) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A site has a problem with its witness"
          description: "There is no automatic failover, or the primary depends on the standby. `seaworthy site status` shows why."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthywitnessproblem
  - name: seaworthy-workers
    rules:
      - alert: SeaworthyWorkerDown
        expr: >-
          max by (cluster) (seaworthy_nodes_total{role="worker",status="down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} workers are down"
          description: "Their tasks run elsewhere if there is capacity. `seaworthy node ls` lists the workers."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyworkerdown
      - alert: SeaworthyHeartbeatsLate
        expr: >-
          max by (cluster) (max_over_time(seaworthy_worker_suspicion_phi[2m])) > 8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A worker's heartbeats are repeatedly late"
          description: "The worker is overloaded or its network is unreliable. It may soon be marked down."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyheartbeatslate
      - alert: SeaworthyWorkerDegraded
        expr: >-
          seaworthy_worker_problems > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Worker {{ $labels.instance }} keeps crashing, or has a problem with a disk or a port"
          description: "`seaworthy cluster health` shows the problem."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyworkerdegraded
      - alert: SeaworthyTaskWaits
        expr: >-
          max by (cluster) (seaworthy_task_pending_oldest_seconds) > 300
        labels: { severity: warning }
        annotations:
          summary: "A task has waited for a worker for {{ $value | humanizeDuration }}"
          description: "`seaworthy service ls` shows which service is missing replicas, and `seaworthy service explain NAME` shows why."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthytaskwaits
      - alert: SeaworthyTasksFail
        expr: >-
          sum by (cluster) (increase(seaworthy_tasks_failed_total[10m])) > 3
          and sum by (cluster) (increase(seaworthy_tasks_failed_total[10m]))
          / sum by (cluster) (increase(seaworthy_scheduling_latency_seconds_count[10m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} tasks failed within 10 minutes"
          description: "`seaworthy events` lists them, and `seaworthy service logs NAME` shows their output."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthytasksfail
      - alert: SeaworthyWorkersFull
        expr: >-
          max by (cluster) (seaworthy_worker_cpus_reserved / seaworthy_worker_cpus) > 0.85
          or max by (cluster) (seaworthy_worker_memory_reserved_bytes / seaworthy_worker_memory_bytes) > 0.85
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the workers' CPUs or memory is reserved"
          description: "If a worker fails, its tasks may not fit elsewhere. Add a worker."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyworkersfull
      - alert: SeaworthyBreakerOpen
        expr: >-
          count by (cluster, service) (min by (cluster, service, task) (seaworthy_traffic_is_reachable) == 0) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} tasks of {{ $labels.service }} are not receiving connections"
          description: "Connections to them have failed. `seaworthy service traffic NAME` lists the tasks."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthybreakeropen
  - name: seaworthy-services
    rules:
      - alert: SeaworthyBreakerProbing
        expr: >-
          max by (cluster, service) (count_over_time((seaworthy_traffic_breakers{state="half_open"} > 0)[10m:1m])) >= 3
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Circuit breakers of {{ $labels.service }} keep probing its tasks"
          description: "Tasks are failing intermittently. `seaworthy service traffic NAME` lists them."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthybreakerprobing
      - alert: SeaworthyServiceErrors
        expr: >-
          sum by (cluster, service) (rate(seaworthy_traffic_call_errors_total[5m]))
          / sum by (cluster, service) (rate(seaworthy_traffic_calls_total[5m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.service }} are failing"
          description: "`seaworthy service explain NAME` shows the service where the failures originate."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyserviceerrors
      - alert: SeaworthyServiceFails
        expr: >-
          sum by (cluster, service) (rate(seaworthy_traffic_call_errors_total[5m]))
          / sum by (cluster, service) (rate(seaworthy_traffic_calls_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.service }} are failing"
          description: "`seaworthy service explain NAME` shows the service where the failures originate."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyservicefails
      - alert: SeaworthyServiceSlow
        expr: >-
          histogram_quantile(0.95,
          sum by (cluster, service, le) (rate(seaworthy_traffic_call_duration_seconds_bucket[5m]))) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "5% of requests to {{ $labels.service }} take more than {{ $value | humanizeDuration }}"
          description: "`seaworthy service traffic NAME` shows the latency of each task."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyserviceslow
      - alert: SeaworthyServiceVerySlow
        expr: >-
          histogram_quantile(0.95,
          sum by (cluster, service, le) (rate(seaworthy_traffic_call_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "5% of requests to {{ $labels.service }} take more than {{ $value | humanizeDuration }}"
          description: "`seaworthy service traffic NAME` shows the latency of each task."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyserviceveryslow
      - alert: SeaworthyServiceBudgetLow
        expr: >-
          sum by (cluster, service) (seaworthy_traffic_slo_window_bad_calls)
          / sum by (cluster, service) (seaworthy_traffic_slo_window_calls)
          / (1 - max by (cluster, service) (seaworthy_traffic_slo_objective_ratio)) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} has used {{ $value | humanizePercentage }} of its error budget"
          description: "`seaworthy service traffic NAME` shows the budget and its burn rates."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyservicebudgetlow
      - alert: SeaworthyServiceBudgetBurns
        expr: >-
          sum by (cluster, service) (rate(seaworthy_traffic_slo_bad_calls_total[1h]))
          / sum by (cluster, service) (rate(seaworthy_traffic_slo_calls_total[1h]))
          / (1 - max by (cluster, service) (seaworthy_traffic_slo_objective_ratio)) > 14.4
          and sum by (cluster, service) (rate(seaworthy_traffic_slo_bad_calls_total[5m]))
          / sum by (cluster, service) (rate(seaworthy_traffic_slo_calls_total[5m]))
          / (1 - max by (cluster, service) (seaworthy_traffic_slo_objective_ratio)) > 14.4
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} is burning its error budget {{ $value | humanize }} times too fast"
          description: "`seaworthy service traffic NAME` shows the budget and its burn rates."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyservicebudgetburns
  - name: seaworthy-monitoring
    rules:
      - alert: SeaworthyNotMonitored
        expr: >-
          absent(up{job="seaworthy"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus is not scraping any managers"
          description: "The scrape job must be named `seaworthy`. Until it is, no other alert can fire."
          runbook_url: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthynotmonitored
