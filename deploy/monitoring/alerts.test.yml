# Tests of alerts.yml: promtool test rules alerts.test.yml. Each value of a series stands for one minute.
rule_files: [alerts.yml]
tests:
  - name: a target vanishes
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 2+0x200}
      - {series: 'up{job="q",instance="n2"}', values: 1+0x10 stale}
      - {series: 'quorate_info{job="q",instance="n2",cluster_id="a"}', values: 1+0x10 stale}
      - {series: 'quorate_has_leader{job="q",instance="n2"}', values: 1+0x10 stale}
      - {series: 'quorate_voters{job="q",instance="n2"}', values: 2+0x10 stale}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateMemberMissing"}', value: 1}
  - name: a target does not answer
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 2+0x200}
      - {series: 'up{job="q",instance="n2"}', values: 1+0x10 0+0x10}
      - {series: 'quorate_info{job="q",instance="n2",cluster_id="a"}', values: 1+0x10 stale}
      - {series: 'quorate_has_leader{job="q",instance="n2"}', values: 1+0x10 stale}
      - {series: 'quorate_voters{job="q",instance="n2"}', values: 2+0x10 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="QuorateMemberDown"}', value: 1}
    alert_rule_test:
      - alertname: QuorateMemberDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: q, instance: n2}
            exp_annotations:
              summary: n2 does not answer. Start it, or replace it.
              runbook: docs/operate/runbook.md#a-member-does-not-answer
  - name: all targets vanish
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x10 stale}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x10 stale}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x10 stale}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 1+0x10 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorateNoMembers"}', value: 1}
          - {labels: '{alertname="QuorateNoQuorum"}', value: 1}
  - name: two members form two clusters
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'up{job="q",instance="n2"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n2",cluster_id="b"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n2"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n2"}', values: 1+0x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="QuorateSeveralClusters"}', value: 1}
  - name: a member has an alarm
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_alarms{job="q",instance="n1"}', values: 1+0x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorateAlarm"}', value: 1}
  - name: the first backup of n1 hangs, and n2 has no backup-dir
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_backup_interval_seconds{job="q",instance="n1"}', values: 3600+0x200}
      - {series: 'quorate_backup_timestamp_seconds{job="q",instance="n1"}', values: 0+0x200}
      - {series: 'quorate_backup_interval_seconds{job="q",instance="n2"}', values: 0+0x200}
      - {series: 'quorate_backup_timestamp_seconds{job="q",instance="n2"}', values: 0+0x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 50m
        exp_samples: []
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="QuorateBackupMissing"}', value: 1}
  - name: a later backup hangs
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_backup_interval_seconds{job="q",instance="n1"}', values: 3600+0x200}
      - {series: 'quorate_backup_timestamp_seconds{job="q",instance="n1"}', values: 1+0x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 110m
        exp_samples: []
      - expr: *firing
        eval_time: 130m
        exp_samples:
          - {labels: '{alertname="QuorateBackupOld"}', value: 1}
  - name: the uploads stop, and an observer hides no missing voter
    interval: 1m
    input_series:
      - {series: 'up{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="n1",cluster_id="a"}', values: 1+0x200}
      - {series: 'quorate_has_leader{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'quorate_voters{job="q",instance="n1"}', values: 1+0x110 2+0x90}
      - {series: 'quorate_observer_lag_entries{job="q",instance="n1"}', values: 5+0x110 2000+0x90}
      - {series: 'quorate_upload_interval_seconds{job="q",instance="n1"}', values: 3600+0x200}
      - {series: 'quorate_upload_timestamp_seconds{job="q",instance="n1"}', values: 1+0x200}
      - {series: 'up{job="q",instance="far"}', values: 1+0x200}
      - {series: 'quorate_info{job="q",instance="far",cluster_id="a",member_id="f"}', values: 1+0x200}
      - {series: 'quorate_is_observer{job="q",instance="far"}', values: 1+0x200}
      - {series: 'quorate_peer_round_trip_seconds_bucket{job="q",instance="n1",To="f",le="0.2"}', values: 0+0x200}
      - {series: 'quorate_peer_round_trip_seconds_bucket{job="q",instance="n1",To="f",le="+Inf"}', values: 0+9x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 110m
        exp_samples: []
      - expr: *firing
        eval_time: 140m
        exp_samples:
          - {labels: '{alertname="QuorateMemberMissing"}', value: 1}
          - {labels: '{alertname="QuorateObserverBehind"}', value: 1}
          - {labels: '{alertname="QuorateUploadOld"}', value: 1}
