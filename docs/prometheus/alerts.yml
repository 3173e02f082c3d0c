# Alert rules for clusters of Ferrite, of etcd and of both; etcd 3.7 lacks only the metrics `ferrite_*`. The rules apply to jobs whose
# name matches `.*etcd.*`. The severity `critical` needs a reaction at once, `warning` on the next working day.
#
#   rule_files:
#     - alerts.yml
#
# Give each cluster its own job, because the rules count the members of a job. The group etcd-outside uses metrics that
# members do not have; run/monitor.md lists their exporters. Without these metrics its alerts never fire.
#
# A pod that is replaced gets another address, and often another name. A backup is therefore identified by the labels job,
# cluster, namespace and app, as far as it has them.
groups:
  - name: etcd
    rules:
      - alert: EtcdMemberDown
        expr: up{job=~".*etcd.*"} == 0 unless on (job, instance) last_over_time(ferrite_backup_age_seconds[1d])
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Start it; if it is gone for good, see run/members.md, \"Replace a member\"."
      # The cluster works with 1 of 3 or 4 members down, and with 2 of 5 or 6. This alert fires when exactly that many
      # are down, so that the next failure would stop the cluster.
      - alert: EtcdMembersDown
        expr: |
          count by (job) (up{job=~".*etcd.*"} == 0)
            == on (job) floor((count by (job) (up{job=~".*etcd.*"}) - 1) / 2)
            and on (job) last_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1d])
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: one more member down, and the quorum is lost"
          description: "{{ $value }} members cannot be scraped. See run/members.md, \"Replace a member\"."
      # A pod without an address is no target, so `up` is absent instead of 0.
      - alert: EtcdMembersMissing
        expr: |
          max by (job) (sum by (job, instance) (etcd_network_known_peers{job=~".*etcd.*"}))
            - count by (job) (up{job=~".*etcd.*"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} members are not among the targets"
          description: "Look for pods that are pending, or add the members to the job."
      - alert: EtcdClusterMissing
        expr: |
          group by (job) (last_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1d]))
            unless on (job) up{job=~".*etcd.*"}
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: no member is among the targets"
          description: "The job had members during the last day. Look for pods that are pending."
      # The state and the reason may change while the member waits, so they are not labels of the alert.
      - alert: EtcdMemberWaiting
        expr: max without (state, reason, way_out) (ferrite_member_waiting{job=~".*etcd.*", state!="spare"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has waited for 5 minutes"
          description: "`etcdctl top` and its `/readyz` name the reason and the way out. See reference/messages.md, \"Reasons to wait\"."
      # The witness and a leader of Ferrite both report it. The restart of a member takes less than the 5 minutes.
      # If writes are rare, a slow member catches up between them. The witness then counts the periods.
      - alert: EtcdWritesHaveOneCopy
        expr: |
          max by (job) (ferrite_writes_have_one_copy{job=~".*etcd.*"}) == 1
            or max by (job) (ferrite_one_copy_periods{job=~".*etcd.*"} >= bool 3) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: only the leader has the new writes"
          description: "The witness stands in for a member that is away, behind or slow. Bring that member back, or check its disk and its link. After the repair of a slow member, the alert lasts until a write has two copies: in an idle cluster, put any key. See start/two-sites.md, \"The witness\"."
      - alert: EtcdDatabaseDamaged
        expr: ferrite_database_damaged{job=~".*etcd.*"} == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: the database is damaged, and no member has repaired it"
          description: "The member's log names the keys. See recover/damage.md, \"When no member can help\"."
      - alert: EtcdDataDiffers
        expr: ferrite_data_differs{job=~".*etcd.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: its data differs from that of another member"
          description: "Clients may read wrong values. The member's /readyz names the other members. See recover/damage.md, \"Members compare their data\"."
      - alert: EtcdDamageFound
        expr: |
          time() - ferrite_repair_last_timestamp_seconds{job=~".*etcd.*"} < 86400
            or ferrite_scrub_last_damaged_files{job=~".*etcd.*"} > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found damage or has healed itself"
          description: "Check its disk and its memory. See recover/damage.md."
      - alert: EtcdScrubOverdue
        expr: |
          time() - ferrite_scrub_last_completed_timestamp_seconds{job=~".*etcd.*"} > 3 * 86400
            and time() - process_start_time_seconds{job=~".*etcd.*"} > 3 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: no scrub has ended for three days"
          description: "The member's log says why, unless --scrub-interval switches scrubs off. See recover/damage.md."
      # A job that has had no member, such as `etcd-backup`, has no quorum to lose.
      - alert: EtcdQuorumLost
        expr: |
          count by (job) (up{job=~".*etcd.*"} == 0)
            > on (job) floor((count by (job) (up{job=~".*etcd.*"}) - 1) / 2)
            and on (job) last_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1d])
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: no quorum is left"
          description: "{{ $value }} members cannot be scraped; nothing is written. See recover/README.md, \"The quorum is lost\"."
      # The member `Remote` runs, because another member is connected to it. A member counts itself among its known peers.
      - alert: EtcdLinkDown
        expr: |
          (etcd_network_known_peers{job=~".*etcd.*"} == 1
            unless on (job, instance, Remote) etcd_network_active_peers == 1
            unless on (job, instance, Remote) label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.*)"))
            and on (job, Remote) etcd_network_active_peers == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not connected to the member {{ $labels.Remote }}, which runs"
          description: "A restart of another member may stop all writes. `etcdctl check cluster` names the error."
      - alert: EtcdNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "It answers no write and no linearizable read: it is cut off from the others, or they have no quorum."
      - alert: EtcdManyLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*etcd.*"}[15m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} changes of leader in 15 minutes"
          description: "The network or a disk is not steady: look at round trips and at the time of syncs."
      - alert: EtcdAlarm
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*etcd.*"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the alarm {{ $labels.alarm_type }} is on, writes are refused"
          description: "See recover/README.md, \"No space\" or \"A member's data differ\"."
      - alert: EtcdDatabaseNearItsQuota
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}
            / etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0.85
          and etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the database has {{ $value | humanizePercentage }} of its quota"
          description: "At the quota every write is refused. See recover/README.md, \"No space\": the same steps help before."
      # The series of a new pod is too short for a prediction, and jumps when the member receives the database.
      - alert: EtcdDatabaseWillFillUp
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[4h], 4 * 3600)
            > etcd_server_quota_backend_bytes{job=~".*etcd.*"}
          and etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} offset 1h
          and etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: at this rate the quota is reached within four hours"
      - alert: EtcdDatabaseMostlyFree
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}
            / etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} < 0.5
          and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} > 100 * 1024 * 1024
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: more than half of the database file is free space"
          description: "`etcdctl defrag` gives it back, while reads and writes go on."
      # A sync that never ends is in no histogram. A witness reports its file as its log.
      - alert: EtcdDiskStalled
        expr: max without (stage) (ferrite_stage_busy_seconds{job=~".*etcd.*", stage="wal"}) > 10
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: a write to the log has lasted {{ $value | humanizeDuration }}"
          description: "Its disk does not answer, so it counts for no quorum. A cluster of three has no disk to spare. See run/overload.md."
      - alert: EtcdSlowSync
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le)
            (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: a sync of the log takes {{ $value }} s (99th percentile)"
          description: "The disk is too slow, or something else uses it. Every write waits for this."
      - alert: EtcdSlowCommit
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le)
            (rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: a commit of the database takes {{ $value }} s (99th percentile)"
          description: "The disk is too slow, or something else uses it. In etcd writes wait for this; in Ferrite they wait for the log, which is on that disk, too, if it has none of its own."
      # A witness may be far away. In a cluster that has one, only round trips to members with data count.
      - alert: EtcdSlowMembers
        expr: |
          histogram_quantile(0.99, sum by (job, instance, To, le)
            (rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.15
          unless on (job, To) (
            etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*", le="+Inf"}
              and on (job) ferrite_writes_have_one_copy
              unless on (job, To) label_replace(
                etcd_server_id unless on (job, instance) ferrite_is_witness, "To", "$1", "server_id", "(.*)"))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: a round trip to {{ $labels.To }} takes {{ $value }} s (99th percentile)"
      - alert: EtcdFailedProposals
        expr: increase(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) >= 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} requests were not committed in 15 minutes"
      # Only codes for faults of the server. Errors of the caller need no alert, and a full database has its own.
      - alert: EtcdFailedCalls
        expr: |
          sum by (job, instance, grpc_service, grpc_method)
            (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|DeadlineExceeded|Internal|Unavailable|DataLoss"}[5m]))
            / sum by (job, instance, grpc_service, grpc_method)
            (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) > 0.05
          and sum by (job, instance, grpc_service, grpc_method)
            (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|DeadlineExceeded|Internal|Unavailable|DataLoss"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the calls of {{ $labels.grpc_service }}/{{ $labels.grpc_method }} fail"
          description: "Is there a leader, do members reach each other, does the disk answer? The member's log names the calls that took long."
      - alert: EtcdFewDescriptorsLeft
        expr: process_open_fds{job=~".*etcd.*"} / process_max_fds{job=~".*etcd.*"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the files it may open"
      # A proxy reports its certificates too, in a job of its own. Members that run etcd need the blackbox exporter.
      - alert: EtcdCertificateEndsSoon
        expr: |
          (ferrite_certificate_expiry_timestamp_seconds or probe_ssl_earliest_cert_expiry{job=~".*certificates.*"})
            - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ or $labels.file \"the certificate\" }} is good for {{ $value | humanizeDuration }}"
          description: "Copy a new one over it: no restart is needed. See run/tls.md, \"Renew a certificate\"."
      - alert: EtcdCertificateEndsNow
        expr: |
          (ferrite_certificate_expiry_timestamp_seconds or probe_ssl_earliest_cert_expiry{job=~".*certificates.*"})
            - time() < 2 * 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: {{ or $labels.file \"the certificate\" }} ends within two days, or has ended"
          description: "New connections fail after its end. See run/tls.md, \"Renew a certificate\"."
  - name: etcd-outside
    rules:
      - alert: EtcdBackupFailed
        expr: node_systemd_unit_state{name="etcd-backup.service", state="failed"} == 1
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the last backup failed"
          description: "`journalctl -u etcd-backup` on that machine says why."
      # The time of the last trigger is 0 until the timer first runs.
      - alert: EtcdBackupMissing
        expr: |
          time() - (node_systemd_timer_last_trigger_seconds{name="etcd-backup.timer"} > 0) > 86400
            or 86400 + (node_systemd_timer_last_trigger_seconds{name="etcd-backup.timer"} == 0
              and node_systemd_timer_last_trigger_seconds{name="etcd-backup.timer"} offset 1d)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: no backup was tried for {{ $value | humanizeDuration }}"
          description: "`systemctl list-timers etcd-backup.timer` on that machine."
      # A job may run for an hour.
      - alert: EtcdBackupJobFailing
        expr: |
          max by (cluster, namespace, cronjob) (
            kube_cronjob_status_last_schedule_time{cronjob="etcd-backup"}
              unless kube_cronjob_status_last_successful_time >= kube_cronjob_status_last_schedule_time)
        for: 70m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cronjob }}: the last snapshot was not saved"
          description: "The logs of the job's pods say why."
      - alert: EtcdBackupLate
        expr: ferrite_backup_age_seconds > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: changes are not saved for {{ $value | humanizeDuration }}"
          description: "`/health` of that address and the log of `etcdutl backup run` say why. See run/backup.md."
      - alert: EtcdBackupNotRestorable
        expr: ferrite_backup_restorable == 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: the latest state cannot be restored from the backup"
          description: "It has no full snapshot, or files are damaged or missing. `/health` of that address says why. See run/backup.md."
      - alert: EtcdBackupNotAccepted
        expr: ferrite_backup_unaccepted == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: the cluster does not continue its backup, and may have lost its data"
          description: "Restore the earlier series, or accept the new one. See run/backup.md, \"A cluster that lost its data\"."
      - alert: EtcdBackupSnapshotFailing
        expr: ferrite_backup_full_failing_seconds > 600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: full snapshots have been failing for {{ $value | humanizeDuration }}"
          description: "Changes of users and roles are not saved. `/health` of that address says why. See run/backup.md."
      - alert: EtcdBackupCleanupFailing
        expr: ferrite_backup_cleanup_failing_seconds > 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: listing, reading back or deleting old files has been failing for {{ $value | humanizeDuration }}"
          description: "The log of `etcdutl backup run` says why. See run/backup.md."
      # The second part compares a new pod with those before it.
      - alert: EtcdBackupDamaged
        expr: |
          ferrite_backup_damaged_files > min_over_time(ferrite_backup_damaged_files[1d])
            or ferrite_backup_damaged_files > on (job, cluster, namespace, app) group_left ()
              min_over_time((max by (job, cluster, namespace, app) (ferrite_backup_damaged_files))[1d:1m])
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} files of the backup are damaged"
          description: "`etcdutl backup list` names them, and the revisions that are lost. Check the disk or the bucket."
      # A target that does not respond, or a backup that has no target left.
      - alert: EtcdBackupStopped
        expr: |
          (up == 0 and last_over_time(ferrite_backup_age_seconds[1d]))
            or on (job, cluster, namespace, app) (
              group by (job, cluster, namespace, app) (last_over_time(ferrite_backup_age_seconds[1d]))
                unless on (job, cluster, namespace, app) ferrite_backup_age_seconds)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.instance $labels.job }}: `etcdutl backup run` does not respond"
          description: "It ran during the last day. Start it again: it continues where it was. See run/backup.md."
