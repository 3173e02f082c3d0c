# Input of `promtool test rules`. Each check lists all alerts that fire.
rule_files:
  - ../../../../docs/prometheus/alerts.yml
tests:
  - name: a backup's pod is replaced, and later deleted
    interval: 1m
    input_series:
      - series: ferrite_backup_age_seconds{job="backup", instance="old", pod="old"}
        values: 1x9 stale
      - series: ferrite_backup_age_seconds{job="backup", instance="new", pod="new"}
        values: _x12 1x18 stale
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="EtcdBackupStopped"}', value: 1 }
  - name: one of two backups in a job does not respond
    interval: 1m
    input_series:
      - series: ferrite_backup_age_seconds{job="backup", instance="a", pod="a"}
        values: 1x20
      - series: ferrite_backup_age_seconds{job="backup", instance="b", pod="b"}
        values: 1x5 stale
      - series: up{job="backup", instance="b", pod="b"}
        values: 1x5 0x15
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdBackupStopped", instance="b"}', value: 1 }
  - name: the only backup does not respond
    interval: 1m
    input_series:
      - series: ferrite_backup_age_seconds{job="backup", instance="a", pod="a"}
        values: 1x5 stale
      - series: up{job="backup", instance="a", pod="a"}
        values: 1x5 0x15
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdBackupStopped", instance="a"}', value: 1 }
  - name: a backup in another namespace is no replacement
    interval: 1m
    input_series:
      - series: ferrite_backup_age_seconds{job="backup", instance="a", pod="a", namespace="a"}
        values: 1x20
      - series: ferrite_backup_age_seconds{job="backup", instance="b", pod="b", namespace="b"}
        values: 1x5 stale
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdBackupStopped"}', value: 1 }
  - name: a new pod finds damage before its first scrape
    interval: 1m
    input_series:
      - series: ferrite_backup_damaged_files{job="backup", instance="old", pod="old"}
        values: 0x5 stale
      - series: ferrite_backup_damaged_files{job="backup", instance="new", pod="new"}
        values: _x7 2x10
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="EtcdBackupDamaged", instance="new"}', value: 1 }
  - name: old damage is not reported again
    interval: 1m
    input_series:
      - series: ferrite_backup_damaged_files{job="backup", instance="old", pod="old"}
        values: 2x5 stale
      - series: ferrite_backup_damaged_files{job="backup", instance="new", pod="new"}
        values: _x7 2x10
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
  - name: a series waits until it is accepted
    interval: 1m
    input_series:
      - series: ferrite_backup_unaccepted{job="backup", instance="a", pod="a"}
        values: 0x4 1x4 0x4
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="EtcdBackupNotAccepted", instance="a"}', value: 1 }
      - expr: *firing
        eval_time: 12m
        exp_samples: []
  - name: the cleanup fails
    interval: 1m
    input_series:
      - series: ferrite_backup_cleanup_failing_seconds{job="backup", instance="a", pod="a"}
        values: 3000+60x20
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="EtcdBackupCleanupFailing", instance="a"}', value: 1 }
  - name: the first snapshot job fails while kube-state-metrics is replaced
    interval: 1m
    input_series:
      - series: kube_cronjob_status_last_schedule_time{namespace="a", cronjob="etcd-backup", instance="old"}
        values: 1x30 stale
      - series: kube_cronjob_status_last_schedule_time{namespace="a", cronjob="etcd-backup", instance="new"}
        values: _x31 1x50
      - series: kube_cronjob_status_last_successful_time{namespace="a", cronjob="etcd-backup", instance="new"}
        values: _x75 4500x5
    promql_expr_test:
      - expr: *firing
        eval_time: 60m
        exp_samples: []
      - expr: *firing
        eval_time: 72m
        exp_samples:
          - { labels: '{alertname="EtcdBackupJobFailing"}', value: 1 }
      - expr: *firing
        eval_time: 76m
        exp_samples: []
  - name: a member waits in changing states
    interval: 1m
    input_series:
      - series: ferrite_member_waiting{job="etcd", instance="a", state="repair"}
        values: 1x3 stale
      - series: ferrite_member_waiting{job="etcd", instance="a", state="rejoin"}
        values: _x4 1x3
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="EtcdMemberWaiting", instance="a"}', value: 1 }
  - name: a member's pod is replaced, then pending, and then all are gone
    interval: 1m
    input_series:
      - series: up{job="etcd", instance="a"}
        values: 1x40 stale
      - series: up{job="etcd", instance="old"}
        values: 1x3 stale
      - series: up{job="etcd", instance="new"}
        values: _x5 1x15 stale
      - series: etcd_server_has_leader{job="etcd", instance="a"}
        values: 1x40 stale
      - series: etcd_network_known_peers{job="etcd", instance="a", Remote="1"}
        values: 1x40 stale
      - series: etcd_network_known_peers{job="etcd", instance="a", Remote="2"}
        values: 1x40 stale
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="EtcdMembersMissing"}', value: 1 }
      - expr: *firing
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="EtcdClusterMissing"}', value: 1 }
  - name: a new pod receives the database, and another one grows
    interval: 1m
    input_series:
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="new"}
        values: 0 500x80
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}
        values: 0+5x80
      - series: etcd_server_quota_backend_bytes{job="etcd", instance="new"}
        values: 1000x80
      - series: etcd_server_quota_backend_bytes{job="etcd", instance="a"}
        values: 1000x80
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples: []
      - expr: *firing
        eval_time: 75m
        exp_samples:
          - { labels: '{alertname="EtcdDatabaseWillFillUp", instance="a"}', value: 1 }
  - name: a distant witness raises no alert until writes have one copy
    interval: 1m
    input_series:
      - series: up{job="etcd", instance="a"}
        values: 1x40
      - series: up{job="etcd", instance="b"}
        values: 1x40
      - series: up{job="etcd", instance="w"}
        values: 1x40
      - series: etcd_server_id{job="etcd", instance="b", server_id="b"}
        values: 1x40
      - series: ferrite_is_witness{job="etcd", instance="w"}
        values: 1x40
      - series: etcd_server_has_leader{job="etcd", instance="w"}
        values: 1x40
      - series: ferrite_writes_have_one_copy{job="etcd", instance="a"}
        values: 0x20 1x20
      - series: ferrite_writes_have_one_copy{job="etcd", instance="w"}
        values: 0x20 1x20
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="f", le="0.2048"}
        values: 0+2x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="f", le="+Inf"}
        values: 0+2x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="b", le="0.2048"}
        values: 0x20 0+2x20
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="b", le="+Inf"}
        values: 0x20 0+2x20
    promql_expr_test:
      - expr: *firing
        eval_time: 24m
        exp_samples: []
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="EtcdWritesHaveOneCopy"}', value: 1 }
          - { labels: '{alertname="EtcdSlowMembers", instance="a"}', value: 1 }
  - name: one write in two minutes has one copy each time, until one has two
    interval: 1m
    input_series:
      - series: ferrite_writes_have_one_copy{job="etcd", instance="w"}
        values: 0x30
      - series: ferrite_one_copy_periods{job="etcd", instance="w"}
        values: 2x10 3 3 4 4 5 5 6 6 0x10
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="EtcdWritesHaveOneCopy"}', value: 1 }
      - expr: *firing
        eval_time: 20m
        exp_samples: []
  - name: the disk of a witness hangs, while a member commits slowly
    interval: 1m
    input_series:
      - series: ferrite_stage_busy_seconds{job="etcd", instance="w", stage="wal"}
        values: 0 2 40 0
      - series: ferrite_stage_busy_seconds{job="etcd", instance="a", stage="commit"}
        values: 20x3
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="EtcdDiskStalled", instance="w"}', value: 1 }
  - name: certificates end in 30 days, in 10 days and tomorrow, and the last one is renewed
    interval: 1m
    input_series:
      - series: ferrite_certificate_expiry_timestamp_seconds{job="etcd", instance="a", file="ca.crt"}
        values: 2592000x80
      - series: probe_ssl_earliest_cert_expiry{job="certificates", instance="b"}
        values: 864000x80
      - series: ferrite_certificate_expiry_timestamp_seconds{job="etcd", instance="c", file="member.crt"}
        values: 86400x70 2592000x9
    promql_expr_test:
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="EtcdCertificateEndsSoon", instance="b"}', value: 1 }
          - { labels: '{alertname="EtcdCertificateEndsSoon", instance="c"}', value: 1 }
          - { labels: '{alertname="EtcdCertificateEndsNow", instance="c"}', value: 1 }
      - expr: *firing
        eval_time: 75m
        exp_samples:
          - { labels: '{alertname="EtcdCertificateEndsSoon", instance="b"}', value: 1 }
  - name: a stopped backup in a job whose name has etcd
    interval: 1m
    input_series:
      - series: ferrite_backup_age_seconds{job="etcd-backup", instance="a"}
        values: 1x5 stale
      - series: up{job="etcd-backup", instance="a"}
        values: 1x5 0x25
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="EtcdBackupStopped", instance="a"}', value: 1 }
  - name: the only member stops
    interval: 1m
    input_series:
      - series: etcd_server_has_leader{job="etcd", instance="a"}
        values: 1x5 stale
      - series: up{job="etcd", instance="a"}
        values: 1x5 0x15
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="EtcdQuorumLost"}', value: 1 }
  - name: a timer is enabled, and never runs
    interval: 5m
    input_series:
      - series: node_systemd_timer_last_trigger_seconds{name="etcd-backup.timer", instance="a"}
        values: _x300 0x320
    promql_expr_test:
      - expr: *firing
        eval_time: 31h
        exp_samples: []
      - expr: *firing
        eval_time: 50h
        exp_samples:
          - { labels: '{alertname="EtcdBackupMissing", instance="a"}', value: 1 }
  - name: a link between two followers breaks, and a fourth member is down
    interval: 1m
    input_series:
      - series: etcd_server_id{job="etcd", instance="a", server_id="a"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="a", Remote="a"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="a", Remote="b"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="a", Remote="c"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="a", Remote="d"}
        values: 1x20
      - series: etcd_network_active_peers{job="etcd", instance="a", Remote="b"}
        values: 1x20
      - series: etcd_network_active_peers{job="etcd", instance="a", Remote="c"}
        values: 1x20
      - series: etcd_server_id{job="etcd", instance="b", server_id="b"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="b", Remote="a"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="b", Remote="b"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="b", Remote="c"}
        values: 1x20
      - series: etcd_network_known_peers{job="etcd", instance="b", Remote="d"}
        values: 1x20
      - series: etcd_network_active_peers{job="etcd", instance="b", Remote="a"}
        values: 1x20
      - series: etcd_network_active_peers{job="etcd", instance="b", Remote="c"}
        values: 1x8 0x12
    promql_expr_test:
      - expr: count by (instance, Remote) (ALERTS{alertname="EtcdLinkDown", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{instance="b", Remote="c"}', value: 1 }
