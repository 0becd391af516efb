# Prometheus alert rules. Critical: programs fail now. Warning: they are slower, or may fail soon.
groups:
  - name: citius
    interval: 15s
    rules:
      - alert: CitiusMasterDown
        expr: up{job="citius"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape the master {{ $labels.instance }}"
          description: "Run `citius doctor` on its machine. If it runs, check the token and --http-listen."

      - alert: CitiusLogStopped
        expr: citius_master_log_stopped == 1
        labels: { severity: critical }
        annotations:
          summary: "The master {{ $labels.instance }} cannot write its log, and refuses requests"
          description: "Free space on the disk of its home, and the master goes on. After another error, repair the disk and restart the master."

      - alert: CitiusNoLeader
        expr: max without (instance) (citius_master_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The masters have no leader"
          description: "More than half of them must run and reach each other."

      - alert: CitiusNoWorkers
        expr: citius_workers_live == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster {{ $labels.instance }} has no worker"
          description: "Nothing can be read or written. Start `citius worker`."

      - alert: CitiusUnderStoreDown
        expr: citius_mount_breaker > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The under-store of {{ $labels.mount }} does not answer"
          description: "`citius mount check` with this path shows the step that fails."

      - alert: CitiusUnderStoreFailing
        expr: citius_mount_failing == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The under-store of {{ $labels.mount }} refuses or fails its requests"
          description: "`citius cluster` shows the cause. If its keys have expired or were revoked, set new ones with `citius mount set`."

      - alert: CitiusWorkersWithoutStore
        expr: citius_mount_faulty_workers > 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} of the workers cannot use the under-store of {{ $labels.mount }}"
          description: "`citius cluster` names them and the error. Check their keys, their network and their folders."

      - alert: CitiusServingStale
        expr: rate(citius_mount_stale_answers_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Readers of {{ $labels.mount }} get metadata that may be outdated"
          description: "Its under-store is away. `citius mount check` with this path shows the step that fails."

      - alert: CitiusReadsInFallback
        expr: citius_fallback_recent == 1
        labels: { severity: warning }
        annotations:
          summary: "Some clients of {{ $labels.instance }} have reached no master"
          description: "Workers answered their reads, and their writes waited. See `citius masters ls`, and check the network between clients and masters."

      - alert: CitiusMasterLagging
        expr: citius_masters_lagging > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} of the masters do not keep up with the log"
          description: "`citius masters ls` names them. Check their disks and links, and stop no other master meanwhile."

      - alert: CitiusWorkerLost
        expr: citius_worker_live == 0 and max_over_time(citius_worker_live[1h]) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The worker {{ $labels.worker }} has left the ring"
          description: "`citius cluster` shows its address. If it was retired, this alert ends after an hour."

      - alert: CitiusWorkerHung
        expr: max_over_time(citius_worker_silent[10m]) == 1 and citius_worker_live == 1
        labels: { severity: warning }
        annotations:
          summary: "The worker {{ $labels.worker }} has stopped answering for a time"
          description: "Reads of persisted files pass it by, and other calls wait. Check the load, memory and network of its host."

      - alert: CitiusWorkerCutOff
        expr: max_over_time(citius_worker_passed_by[10m]) == 1 and citius_worker_live == 1
        labels: { severity: warning }
        annotations:
          summary: "Clients get no answer from the worker {{ $labels.worker }}"
          description: "Their reads pass it by, and are not cached. `citius cluster` names a client: run `citius doctor` on its machine."

      - alert: CitiusDeviceHung
        expr: max_over_time(citius_device_hung[10m]) == 1 and citius_device_failed == 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.device }} of the worker {{ $labels.worker }} has stopped answering"
          description: "Its blocks are read from their under-stores until it answers again. Check the device; the worker needs no restart."

      - alert: CitiusDeviceFailed
        expr: citius_device_failed == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.device }} of the worker {{ $labels.worker }} is out of use"
          description: "`citius cluster` shows the error. Repair or replace the device, then restart the worker."

      - alert: CitiusUnderStoreErrors
        expr: >-
          sum without (kind) (rate(citius_mount_failures_total{kind!="refused"}[5m]))
          / (rate(citius_mount_read_requests_total[5m]) + rate(citius_mount_other_requests_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of {{ $labels.mount }} fail"
          description: "Run `citius mount check` with this path. If the store throttles, lower the option max_concurrency."

      - alert: CitiusUnderStoreSlow
        expr: histogram_quantile(0.99, rate(citius_mount_request_seconds_bucket{operation="read"}[5m])) > 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "One read of {{ $labels.mount }} in a hundred waits for {{ $value | humanizeDuration }}"
          description: "Set the option hedge=on, or `citius load` files before they are needed."

      - alert: CitiusBacklogOld
        expr: citius_backlog_oldest_age_seconds > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A file has waited for {{ $value | humanizeDuration }} to be persisted"
          description: "`citius cluster` shows the last error. Do not retire workers meanwhile."

      - alert: CitiusBacklogNearlyFull
        expr: citius_mount_backlog_bytes / ignoring (mount) group_left citius_backlog_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The backlog of {{ $labels.mount }} is at {{ $value | humanizePercentage }} of its limit"
          description: "New async-through writers wait at the limit. Write less, or raise --backlog-limit."

      - alert: CitiusQueueStuck
        expr: citius_stuck_queue_changes > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "POSIX mounts cannot send {{ $value }} changes from their write-back queues"
          description: "Only their own hosts have these changes. `citius cluster` names the mounts, and the cause."

      - alert: CitiusMemoryUnevictable
        expr: >-
          citius_worker_memory_pinned_bytes / citius_worker_memory_capacity_bytes > 0.9
          and citius_worker_live == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The worker {{ $labels.worker }} cannot evict {{ $value | humanizePercentage }} of its memory"
          description: "Run `citius persist /`, or unpin some of `citius pin --list`."

      - alert: CitiusCorruptData
        expr: increase(citius_worker_refetched_sectors_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Readers found corrupt data from the worker {{ $labels.worker }}"
          description: "It was fetched again. Check the memory and the network card of that machine."

      - alert: CitiusSlowOperations
        expr: rate(citius_master_slow_operations_total[5m]) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Operations of the master {{ $labels.instance }} keep reaching --slow-threshold"
          description: "Search its log for `slow operation`."
