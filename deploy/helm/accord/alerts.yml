# Alert rules. docs/howto/administration/monitoring.md explains each alert and what to do about it.
# Every gateway reports the same cluster-wide metrics, hence max and min over them.
# Every aggregation keeps the label namespace, so that a healthy installation does not hide a broken one.
groups:
  # These fire within 15 s of a fault.
  - name: accord-outages
    interval: 1s
    rules:
      - alert: AccordNotServing
        expr: max by (namespace, problem) (accord_problem{problem!~"quota_full|requests_held"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "Users are affected: {{ $labels.problem }}"

      - alert: AccordGatewaysDown
        expr: max by (namespace) (up{job="accord-gateway"}) == 0
        labels:
          severity: critical
        annotations:
          summary: "Users are affected: no gateway responds"

  - name: accord
    rules:
      # With service discovery, a gateway without a pod is not down: it has no series at all.
      # The first part finds such an installation among several, and absent() also one that was never scraped.
      - alert: AccordGatewaysMissing
        expr: >-
          max by (namespace) (max_over_time(up{job=~"accord-gateway|accord-judicator"}[1d]))
          unless on (namespace) up{job="accord-gateway"}
          or on () absent(up{job="accord-gateway"})
        # A Prometheus that has just started has scraped nothing yet.
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus finds no gateway"

      - alert: AccordQuotaFull
        expr: max by (namespace) (accord_problem{problem="quota_full"}) == 1
        labels:
          severity: warning
        annotations:
          summary: "A user's storage quota stays full, so their requests are rejected or held"

      - alert: AccordRequestsHeld
        expr: max by (namespace) (accord_problem{problem="requests_held"}) == 1
        labels:
          severity: warning
        annotations:
          summary: "Some requests keep failing, and are held and retried"

      - alert: AccordTargetDown
        expr: up{job=~"accord-.*", job!="accord-problems"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} {{ $labels.instance }} cannot be scraped"

      - alert: AccordUnreachable
        expr: accord_judicator_reachable == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The gateway {{ $labels.instance }} cannot reach a healthy judicator"

      - alert: AccordWithoutLeader
        expr: max by (namespace) (accord_leaders) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "There is no leader, so no task is accepted, started or finished"

      - alert: AccordStalled
        expr: >-
          max by (namespace) (accord_queue_tasks) > 0 and max by (namespace) (accord_slots) > 0
          and max by (namespace) (accord_tasks{status="running"}) == 0
          unless sum by (namespace) (increase(accord_claims_total[5m])) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Tasks are pending and executors are online, but nothing runs"

      - alert: AccordNoExecutors
        expr: >-
          sum by (namespace) (max by (namespace, requirements) (accord_queue_tasks)) > 0
          and max by (namespace) (accord_slots) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} tasks are pending, and no executor is online"

      - alert: AccordMemberDown
        expr: min by (namespace, kind, member) (accord_member_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.kind }} of {{ $labels.member }} is down, which reduces fault tolerance"

      - alert: AccordDiskFills
        expr: min by (namespace, judicator) (accord_judicator_disk_free_bytes / accord_judicator_disk_size_bytes) < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.judicator }} has {{ $value | humanizePercentage }} left"

      - alert: AccordDiskFull
        expr: min by (namespace, judicator) (accord_judicator_disk_free_bytes / accord_judicator_disk_size_bytes) < 0.03
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.judicator }} has {{ $value | humanizePercentage }} left: MongoDB will stop"

      - alert: AccordExecutorDiskFills
        expr: accord_executor_disk_free_bytes / accord_executor_disk_size_bytes < 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of the executor {{ $labels.instance }} has {{ $value | humanizePercentage }} left"

      - alert: AccordMongodbLags
        expr: max by (namespace, member) (accord_mongodb_lag_seconds) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "MongoDB on {{ $labels.member }} is {{ $value | humanizeDuration }} behind"

      - alert: AccordStoreSlow
        expr: >-
          histogram_quantile(0.9, sum by (namespace, instance, le)
          (rate(accord_store_duration_seconds_bucket{operation="commit"}[5m]))) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "10% of the writes of {{ $labels.instance }} take {{ $value | humanizeDuration }} or longer"

      - alert: AccordPeriodicJobFailing
        expr: sum by (namespace, instance, job_name) (increase(accord_periodic_job_failures_total[10m])) > 10
        labels:
          severity: warning
        annotations:
          summary: "The periodic job {{ $labels.job_name }} of {{ $labels.instance }} keeps failing"

      - alert: AccordRunsFail
        expr: >-
          sum by (namespace) (rate(accord_replica_failures_total[10m]))
          / sum by (namespace) (rate(accord_replicas_total[10m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of replicas fail with infrastructure errors"

      - alert: AccordPoolFailing
        expr: accord_pool_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Executors of the pool {{ $labels.pool }} cannot be started or stopped"

      - alert: AccordExecutorCutOff
        expr: accord_executor_connected == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The executor {{ $labels.instance }} is not connected to a judicator"

      - alert: AccordSlotsLost
        expr: accord_executor_slots < max_over_time(accord_executor_slots[1h])
        labels:
          severity: warning
        annotations:
          summary: "A sandbox of {{ $labels.instance }} could not be cleaned, so its slot is out of service"

      - alert: AccordErrors
        expr: >-
          sum by (namespace) (rate(accord_http_requests_total{status=~"5.."}[5m]))
          / sum by (namespace) (rate(accord_http_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail with a server error"

      - alert: AccordWaitsLong
        expr: >-
          histogram_quantile(0.9, sum by (namespace, le) (rate(accord_replica_wait_seconds_bucket[15m]))) > 600
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "10% of replicas were pending for {{ $value | humanizeDuration }} or longer"
