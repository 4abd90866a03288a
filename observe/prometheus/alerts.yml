# Alerting rules for the metrics of package ringoprom. They assume that the label "job" differs between
# Ringo jobs. docs/guides/troubleshooting.md describes what to do.
groups:
  - name: ringo
    rules:
      - alert: RingoStuck
        expr: max by (job, group) (ringo_blocked_seconds) > 120
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has been blocked for {{ $value | humanizeDuration }}; run ringo status"

      # A straggler computes for longer than the typical process, while others wait. The totals cover all
      # subgroups. A hang is a single stall, and so is not reported here.
      - record: rank:ringo_time:share
        expr: sum by (job, group, rank, host, state) (rate(ringo_time_seconds_total[2m]))
      - alert: RingoStraggler
        expr: >
          rank:ringo_time:share{state="computing"}
            - on (job, group) group_left quantile by (job, group) (0.5, rank:ringo_time:share{state="computing"}) > 0.2
          and on (job, group) rank:ringo_time:share{state="waiting"} > 0.2
          and on (job, group) rate(ringo_stalls_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.job }} waits for rank {{ $labels.rank }} ({{ $labels.host }})
            for {{ $value | humanizePercentage }} of the time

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
