# Alerts for Prometheus. Each job is one cluster. A target counts as a member if it has served quorate_info within a day.
# The annotation `runbook` names a section of the manual, which the Debian package has in /usr/share/doc/quorate.
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up == 0 and on (job, instance) max_over_time(quorate_info[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer. Start it, or replace it."
          runbook: docs/operate/runbook.md#a-member-does-not-answer
      - alert: QuorateMemberMissing
        expr: count by (job) (up unless on (job, instance) max_over_time(quorate_is_observer[1h]) == 1) < max by (job) (quorate_voters)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A member with a vote is no target of Prometheus. Start it, or remove it from the cluster."
          runbook: docs/operate/runbook.md#a-member-does-not-answer
      - alert: QuorateNoMembers
        expr: absent(quorate_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus reaches no member of any cluster. Check the members and the targets."
          runbook: docs/operate/runbook.md#a-member-does-not-answer
      - alert: QuorateSeveralClusters
        expr: count by (job) (count by (job, cluster_id) (quorate_info{cluster_id!="0000000000000000"})) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The members belong to different clusters, which grant the same locks. Run quorate doctor."
          runbook: docs/operate/runbook.md#there-are-two-clusters
      - alert: QuorateNoQuorum
        expr: max by (job) (max_over_time(quorate_info[1d])) unless on (job) quorate_has_leader == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no quorum, so writes fail. Run quorate doctor."
          runbook: docs/operate/runbook.md#the-cluster-has-no-quorum
      - alert: QuorateMemberWithoutLeader
        expr: quorate_has_leader == 0 and on (job) max by (job) (quorate_has_leader) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear the leader. Check its peer port."
          runbook: docs/operate/runbook.md#a-member-is-slow-or-cut-off
      - alert: QuorateFrequentElections
        expr: max by (job) (increase(quorate_leader_changes_total[15m])) >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader changes often. Check disks and network, or raise the election timeouts."
          runbook: docs/operate/runbook.md#the-leader-changes-often
      - alert: QuorateMembersDiffer
        expr: quorate_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The members have different content, and writes are refused. Compare them with quorate status."
          runbook: docs/operate/runbook.md#members-have-different-content
      - alert: QuorateAlarm
        expr: quorate_alarms > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has an alarm. quorate status says what to do."
          runbook: docs/operate/runbook.md#a-member-has-an-alarm
      - alert: QuorateWritesFail
        expr: rate(quorate_writes_failed_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes at {{ $labels.instance }} get no outcome. Run quorate doctor."
          runbook: docs/operate/runbook.md#a-member-is-slow-or-cut-off
      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, sum by (le, job, instance) (rate(quorate_log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} delays writes. Use an SSD that no other program keeps busy."
          runbook: docs/operate/runbook.md#a-member-is-slow-or-cut-off
      - alert: QuorateSlowNetwork
        expr: histogram_quantile(0.99, sum by (le, job, instance, To) (rate(quorate_peer_round_trip_seconds_bucket[5m]))) > 0.15 unless on (job, To) label_replace(quorate_info and on (job, instance) quorate_is_observer == 1, "To", "$1", "member_id", "(.+)")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Heartbeats to the member {{ $labels.To }} are slow. Check the network."
          runbook: docs/operate/runbook.md#the-leader-changes-often
      - alert: QuorateObserverBehind
        expr: min_over_time(quorate_observer_lag_entries[5m]) > 1000
        labels: {severity: warning}
        annotations:
          summary: "An observer lacks many writes, which a failover would lose. Check its link and its disk."
          runbook: docs/operate/runbook.md#a-member-is-slow-or-cut-off
      - alert: QuorateSpaceLow
        expr: quorate_disk_free_bytes < 2 * quorate_disk_reserve_bytes + quorate_store_bytes or quorate_store_bytes > 0.8 * quorate_store_max_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse writes. Compact, or give it more space."
          runbook: docs/operate/runbook.md#a-disk-is-full
      - alert: QuorateSpaceExhausted
        expr: quorate_space_short == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has reached its reserve or quota. Delete keys and compact."
          runbook: docs/operate/runbook.md#a-disk-is-full
      - alert: QuorateSlowWatches
        expr: quorate_slow_watches > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A client of {{ $labels.instance }} reads its events too slowly."
          runbook: docs/operate/runbook.md#a-client-needs-attention
      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 14 * 86400 unless quorate_alarms == 0
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days. Replace it."
          runbook: docs/operate/runbook.md#a-certificate-expires-or-is-unusable
      - alert: QuorateBackupFails
        expr: increase(quorate_backups_failed_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled backups of {{ $labels.instance }} fail. quorate status says why."
          runbook: docs/operate/runbook.md#backups-fail
      - alert: QuorateBackupOld
        expr: time() - (quorate_backup_timestamp_seconds > 0) > (quorate_backup_interval_seconds > 0) + 3600
        labels: {severity: warning}
        annotations:
          summary: "The next backup of {{ $labels.instance }} is more than an hour late. Check its backup-dir."
          runbook: docs/operate/runbook.md#backups-fail
      - alert: QuorateBackupMissing
        expr: quorate_backup_interval_seconds > 0 and quorate_backup_timestamp_seconds == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not finished its first backup. Check its backup-dir."
          runbook: docs/operate/runbook.md#backups-fail
      - alert: QuorateUploadOld
        expr: time() - max by (job) (quorate_upload_timestamp_seconds) > max by (job) (quorate_upload_interval_seconds > 0) + 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The bucket has no backup, or the next one is more than an hour late. Check backup-url at the leader."
          runbook: docs/operate/runbook.md#backups-fail
