# Alerting rules for the metrics of package ringoprom. They assume that the label "job" differs between
# Ringo jobs. docs/TROUBLESHOOTING.md describes what to do.
groups:
  - name: ringo
    rules:
      - alert: RingoStuck
        expr: max by (job, group) (ringo_blocked_seconds) > 120
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has been blocked for {{ $value | humanizeDuration }}; run ringo status"

      # The others wait for a straggler, so it spends the least time in collectives.
      - record: rank:ringo_collective_seconds:rate
        expr: >
          sum by (job, group, rank, instance) (
            rate(ringo_operation_duration_seconds_sum{
              operation=~"allreduce|allgather|reducescatter|alltoall|barrier"}[2m])) > 0
      - alert: RingoStraggler
        expr: >
          quantile by (job, group) (0.5, rank:ringo_collective_seconds:rate)
            - on (job, group) group_right rank:ringo_collective_seconds:rate > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} waits for rank {{ $labels.rank }} for {{ $value | humanizePercentage }} of the time"

      - alert: RingoGroupAborted
        expr: sum by (job, group) (increase(ringo_group_aborts_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A group of {{ $labels.job }} was aborted; run ringo status on its dumps"

      - alert: RingoRanksLost
        expr: >
          max by (job, group) (ringo_group_size{subgroup="false"})
            < max by (job, group) (max_over_time(ringo_group_size[1h]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has shrunk to {{ $value }} ranks"
