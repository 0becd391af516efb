# For `promtool test rules`. Each case stays just within the limit for 30 minutes, and then crosses it.
rule_files:
  - ../alerts.yml

tests:
  - name: CitiusMasterDown
    interval: 1m
    input_series:
      - { series: 'up{job="citius"}', values: 1x29 0x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusMasterDown"}', value: 1 }]

  - name: CitiusLogStopped
    interval: 1m
    input_series:
      - { series: 'citius_master_log_stopped', values: 0x29 1x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusLogStopped"}', value: 1 }]

  - name: CitiusNoLeader
    interval: 1m
    input_series:
      - { series: 'citius_master_leader{instance="a"}', values: 1x29 0x30 }
      - { series: 'citius_master_leader{instance="b"}', values: 0x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusNoLeader"}', value: 1 }]

  - name: CitiusNoWorkers
    interval: 1m
    input_series:
      - { series: 'citius_workers_live', values: 1x29 0x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusNoWorkers"}', value: 1 }]

  - name: CitiusUnderStoreDown
    interval: 1m
    input_series:
      - { series: 'citius_mount_breaker{mount="/m"}', values: 0x29 2x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusUnderStoreDown"}', value: 1 }]

  - name: CitiusUnderStoreFailing
    interval: 1m
    input_series:
      - { series: 'citius_mount_failing{mount="/m"}', values: 0x29 1x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 31m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusUnderStoreFailing"}', value: 1 }]

  - name: CitiusWorkersWithoutStore
    interval: 1m
    input_series:
      - { series: 'citius_mount_faulty_workers{mount="/m"}', values: 0x29 1x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 31m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusWorkersWithoutStore"}', value: 1 }]

  - name: CitiusServingStale
    interval: 1m
    input_series:
      - { series: 'citius_mount_stale_answers_total{mount="/m"}', values: 3x29 4+1x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusServingStale"}', value: 1 }]

  - name: CitiusReadsInFallback
    interval: 1m
    input_series:
      - { series: 'citius_fallback_recent', values: 0x54 1x4 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusReadsInFallback"}', value: 1 }]

  - name: CitiusMasterLagging
    interval: 1m
    input_series:
      - { series: 'citius_masters_lagging', values: 0x29 1x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusMasterLagging"}', value: 1 }]

  - name: CitiusWorkerLost
    interval: 1m
    input_series:
      - { series: 'citius_worker_live{worker="w"}', values: 1x29 0x30 }
      - { series: 'citius_worker_live{worker="retired"}', values: 0x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusWorkerLost"}', value: 1 }]

  - name: CitiusWorkerHung
    interval: 1m
    input_series:
      - { series: 'citius_worker_silent{worker="w"}', values: 0x54 1 0x4 }
      - { series: 'citius_worker_live{worker="w"}', values: 1x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusWorkerHung"}', value: 1 }]

  - name: CitiusWorkerCutOff
    interval: 1m
    input_series:
      - { series: 'citius_worker_passed_by{worker="w"}', values: 0x54 1 0x4 }
      - { series: 'citius_worker_live{worker="w"}', values: 1x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusWorkerCutOff"}', value: 1 }]

  - name: CitiusDeviceHung
    interval: 1m
    input_series:
      - { series: 'citius_device_hung{worker="w"}', values: 0x54 1 0x4 }
      - { series: 'citius_device_failed{worker="w"}', values: 0x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusDeviceHung"}', value: 1 }]

  - name: CitiusDeviceFailed
    interval: 1m
    input_series:
      - { series: 'citius_device_failed{worker="w"}', values: 0x29 1x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusDeviceFailed"}', value: 1 }]

  - name: CitiusUnderStoreErrors
    interval: 1m
    input_series:
      - { series: 'citius_mount_failures_total{mount="/m",kind="server"}', values: 0+4x29 122+6x30 }
      - { series: 'citius_mount_failures_total{mount="/m",kind="refused"}', values: 0+40x60 }
      - { series: 'citius_mount_read_requests_total{mount="/m"}', values: 0+50x60 }
      - { series: 'citius_mount_other_requests_total{mount="/m"}', values: 0+50x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusUnderStoreErrors"}', value: 1 }]

  - name: CitiusUnderStoreSlow
    interval: 1m
    input_series:
      - { series: 'citius_mount_request_seconds_bucket{operation="read",le="1"}', values: 0+100x29 2990+90x30 }
      - { series: 'citius_mount_request_seconds_bucket{operation="read",le="4"}', values: 0+100x60 }
      - { series: 'citius_mount_request_seconds_bucket{operation="read",le="+Inf"}', values: 0+100x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusUnderStoreSlow"}', value: 1 }]

  - name: CitiusBacklogOld
    interval: 1m
    input_series:
      - { series: 'citius_backlog_oldest_age_seconds', values: 900x29 901x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusBacklogOld"}', value: 1 }]

  - name: CitiusBacklogNearlyFull
    interval: 1m
    input_series:
      - { series: 'citius_mount_backlog_bytes{mount="/a"}', values: 90x29 91x30 }
      - { series: 'citius_mount_backlog_bytes{mount="/b"}', values: 90x60 }
      - { series: 'citius_backlog_limit_bytes', values: 100x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusBacklogNearlyFull"}', value: 1 }]

  - name: CitiusQueueStuck
    interval: 1m
    input_series:
      - { series: citius_stuck_queue_changes, values: 0x27 3x1 0x15 3x15 }
    promql_expr_test:
      - { eval_time: 29m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusQueueStuck"}', value: 1 }]

  - name: CitiusMemoryUnevictable
    interval: 1m
    input_series:
      - { series: 'citius_worker_memory_pinned_bytes{worker="w"}', values: 90x29 91x30 }
      - { series: 'citius_worker_memory_capacity_bytes{worker="w"}', values: 100x60 }
      - { series: 'citius_worker_live{worker="w"}', values: 1x60 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusMemoryUnevictable"}', value: 1 }]

  - name: CitiusCorruptData
    interval: 1m
    input_series:
      - { series: 'citius_worker_refetched_sectors_total{worker="w"}', values: 3x29 4x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusCorruptData"}', value: 1 }]

  - name: CitiusSlowOperations
    interval: 1m
    input_series:
      - { series: 'citius_master_slow_operations_total', values: 0+5x29 152+7x30 }
    promql_expr_test:
      - { eval_time: 29m, expr: ALERTS, exp_samples: [] }
      - eval_time: 59m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="CitiusSlowOperations"}', value: 1 }]
