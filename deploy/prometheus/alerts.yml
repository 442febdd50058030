# What to be woken for, and what to look at in the morning. docs/howto/administration/monitoring.md says of each what it means
# and what to do. Every gateway tells the same of the whole, hence max and min over them.
groups:
  - name: accord
    rules:
      - alert: AccordSilent
        expr: up{job=~"accord-.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} {{ $labels.instance }} does not answer Prometheus"

      - alert: AccordUnreachable
        expr: accord_judicator_reachable == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The gateway {{ $labels.instance }} reaches no working judicator"

      - alert: AccordWithoutLeader
        expr: max(accord_leaders) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No judicator leads, so nothing is retried, expired or finished"

      - alert: AccordStalled
        expr: max(accord_stalled_executors) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} executors are online and idle while work that they could do waits"

      - alert: AccordNoExecutors
        expr: sum(max by (needs) (accord_queue_tasks)) > 0 and max(accord_slots) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} tasks wait, and no executor is online"

      - alert: AccordMemberDown
        expr: min by (kind, member) (accord_member_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.kind }} of {{ $labels.member }} is down; the others can lose fewer now"

      - alert: AccordDiskFills
        expr: min by (judicator) (accord_judicator_disk_free_bytes / accord_judicator_disk_size_bytes) < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.judicator }} has {{ $value | humanizePercentage }} left"

      - alert: AccordDiskFull
        expr: min by (judicator) (accord_judicator_disk_free_bytes / accord_judicator_disk_size_bytes) < 0.03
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
        expr: max by (member) (accord_mongodb_lag_seconds) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "MongoDB on {{ $labels.member }} is {{ $value | humanizeDuration }} behind"

      - alert: AccordStoreSlow
        expr: >-
          histogram_quantile(0.9, sum by (instance, le)
          (rate(accord_store_duration_seconds_bucket{operation="apply"}[5m]))) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A tenth of the writes of {{ $labels.instance }} take {{ $value | humanizeDuration }} or longer"

      - alert: AccordDutyFails
        expr: sum by (instance, duty) (increase(accord_duty_failures_total[10m])) > 10
        labels:
          severity: warning
        annotations:
          summary: "The background job {{ $labels.duty }} of {{ $labels.instance }} fails again and again"

      - alert: AccordRunsFail
        expr: >-
          sum(rate(accord_replica_failures_total[10m])) / sum(rate(accord_replicas_total[10m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the replicas fail by the infrastructure"

      - alert: AccordPoolFailing
        expr: accord_pool_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Executors of the pool {{ $labels.pool }} cannot be started or ended"

      - alert: AccordExecutorCutOff
        expr: accord_executor_connected == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "No judicator knows the executor {{ $labels.instance }}"

      - alert: AccordSlotsLost
        expr: accord_executor_slots < max_over_time(accord_executor_slots[1h])
        labels:
          severity: warning
        annotations:
          summary: "A box of {{ $labels.instance }} could not be emptied, so its slot is out of service"

      - alert: AccordErrors
        expr: >-
          sum(rate(accord_http_requests_total{status=~"5.."}[5m]))
          / sum(rate(accord_http_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests end in an error of the platform"

      - alert: AccordWaitsLong
        expr: >-
          histogram_quantile(0.9, sum by (le) (rate(accord_replica_wait_seconds_bucket[15m]))) > 600
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "A tenth of what is sent has waited for {{ $value | humanizeDuration }} or longer"
