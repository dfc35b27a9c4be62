# Checks that each rule of alerts.yml fires on its condition and not otherwise.
#
#   promtool test rules packaging/prometheus/alerts.test.yml
rule_files:
  - alerts.yml
evaluation_interval: 15s

tests:
  - name: a healthy cluster of three with one switchover
    interval: 15s
    input_series:
      - { series: 'up{job="tanist",cluster="shop",instance="n1:8008"}', values: '1x300' }
      - { series: 'up{job="tanist",cluster="shop",instance="n2:8008"}', values: '1x300' }
      - { series: 'tanist_writable{cluster="shop",node="n1"}', values: '1x99 0 1x200' }
      - { series: 'tanist_writable{cluster="shop",node="n2"}', values: '1x99 0 1x200' }
      - { series: 'tanist_failures_survivable{cluster="shop",node="n1"}', values: '1x99 0 1x200' }
      - { series: 'tanist_store_voters{cluster="shop",node="n1"}', values: '3x300' }
      - { series: 'tanist_store_has_leader{cluster="shop",node="n1"}', values: '1x300' }
      - { series: 'tanist_degraded{cluster="shop",node="n1"}', values: '0x300' }
      - { series: 'tanist_at_risk_bytes{cluster="shop",node="n1"}', values: '0x300' }
      - { series: 'tanist_role{cluster="shop",node="n1",role="leader"}', values: '1x99 0x201' }
      - { series: 'tanist_role{cluster="shop",node="n2",role="leader"}', values: '0x99 1x201' }
      - { series: 'tanist_member_state{cluster="shop",node="n1",member="n2",role="standby",state="streaming"}', values: '1x99 _x201' }
      - { series: 'tanist_member_state{cluster="shop",node="n2",member="n1",role="standby",state="streaming"}', values: '_x100 1x200' }
      - { series: 'tanist_elections_total{cluster="shop",node="n1"}', values: '1x99 2x201' }
      - { series: 'tanist_slot_retained_bytes{cluster="shop",node="n1",slot="tanist_n2_1"}', values: '16777216x300' }
      - { series: 'tanist_disk_free_bytes{cluster="shop",node="n1"}', values: '80000000000-1000000x300' }
      - { series: 'tanist_disk_size_bytes{cluster="shop",node="n1"}', values: '100000000000x300' }
      - { series: 'tanist_agent_late_turns_total{cluster="shop",node="n1"}', values: '0x100 3x200' }
      - { series: 'tanist_proxy_commits_settled_total{cluster="shop",instance="a:9187",fate="unknown"}', values: '0x300' }
      - { series: 'tanist_proxy_commits_settled_total{cluster="shop",instance="a:9187",fate="committed"}', values: '0x100 7x200' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 20m }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 26m }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 70m }

  - name: the cluster is not writable, then unreachable
    interval: 15s
    input_series:
      - { series: 'up{job="tanist",cluster="shop",instance="n1:8008"}', values: '1x40 0x40' }
      - { series: 'up{job="tanist",cluster="shop",instance="n2:8008"}', values: '0x80' }
      - { series: 'tanist_writable{cluster="shop",node="n1"}', values: '1x4 0x36 _x40' }
      - { series: 'tanist_failures_survivable{cluster="shop",node="n1"}', values: '1x4 0x36 _x40' }
      - { series: 'tanist_store_voters{cluster="shop",node="n1"}', values: '3x40 _x40' }
      - { series: 'tanist_store_has_leader{cluster="shop",node="n1"}', values: '1x4 0x36 _x40' }
    promql_expr_test:
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="TanistNotWritable",cluster="shop"}', value: 1 }
          - { labels: '{alertname="TanistStoreWithoutMajority",cluster="shop"}', value: 1 }
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="TanistNobodyAnswers",cluster="shop"}', value: 1 }

  - name: a lost standby is reported across a primary change
    interval: 15s
    input_series:
      - { series: 'tanist_writable{cluster="shop",node="n1"}', values: '1x100' }
      - { series: 'tanist_failures_survivable{cluster="shop",node="n1"}', values: '1x4 0x96' }
      - { series: 'tanist_store_voters{cluster="shop",node="n1"}', values: '3x100' }
      - { series: 'tanist_role{cluster="shop",node="n1",role="leader"}', values: '1x30 0x70' }
      - { series: 'tanist_role{cluster="shop",node="n2",role="leader"}', values: '0x30 1x70' }
      - { series: 'tanist_member_state{cluster="shop",node="n1",member="n3",role="standby",state="catching-up"}', values: '1x30 _x70' }
      - { series: 'tanist_member_state{cluster="shop",node="n2",member="n3",role="standby",state="unreachable"}', values: '_x30 1x70' }
      # The view of a partitioned standby is ignored.
      - { series: 'tanist_member_state{cluster="shop",node="n4",member="n2",role="standby",state="unreachable"}', values: '1x100' }
      - { series: 'tanist_role{cluster="shop",node="n4",role="leader"}', values: '0x100' }
    promql_expr_test:
      - expr: 'count by (alertname, member) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="TanistNoFailureSurvivable"}', value: 1 }
          - { labels: '{alertname="TanistStandbyNotStreaming",member="n3"}', value: 1 }

  - name: a standby cluster alerts on replication, not on being read-only
    interval: 15s
    input_series:
      - { series: 'tanist_writable{cluster="west",node="n1"}', values: '0x100' }
      - { series: 'tanist_phase{cluster="west",node="n1",phase="following"}', values: '1x100' }
      - { series: 'tanist_member_state{cluster="west",node="n1",member="n1",role="standby",state="waiting"}', values: '1x100' }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="TanistStandbyNotStreaming"}', value: 1 }

  - name: a two-host cluster does not alert on failure tolerance
    interval: 15s
    input_series:
      - { series: 'tanist_writable{cluster="pair",node="n1"}', values: '1x100' }
      - { series: 'tanist_failures_survivable{cluster="pair",node="n1"}', values: '0x100' }
      - { series: 'tanist_store_voters{cluster="pair",node="n1"}', values: '2x100' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 20m }

  - name: degraded durability, or a lagging asynchronous standby
    interval: 15s
    input_series:
      - { series: 'tanist_degraded{cluster="shop",node="n1"}', values: '1x100' }
      - { series: 'tanist_at_risk_bytes{cluster="shop",node="n1"}', values: '0x100' }
      - { series: 'tanist_degraded{cluster="far",node="n1"}', values: '0x100' }
      - { series: 'tanist_at_risk_bytes{cluster="far",node="n1"}', values: '100000000x100' }
    promql_expr_test:
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TanistDataAtRisk",cluster="shop"}', value: 1 }
          - { labels: '{alertname="TanistDataAtRisk",cluster="far"}', value: 1 }

  - name: disks fill, one because of an inactive slot
    interval: 15s
    input_series:
      - { series: 'tanist_slot_retained_bytes{cluster="shop",node="n1",slot="reports"}', values: '30000000000x400' }
      - { series: 'tanist_slot_retained_bytes{cluster="shop",node="n1",slot="tanist_n2_1"}', values: '16777216x400' }
      - { series: 'tanist_disk_free_bytes{cluster="shop",node="n1"}', values: '50000000000x400' }
      - { series: 'tanist_disk_size_bytes{cluster="shop",node="n1"}', values: '100000000000x400' }
      - { series: 'tanist_disk_free_bytes{cluster="shop",node="n2"}', values: '9000000000x400' }
      - { series: 'tanist_disk_size_bytes{cluster="shop",node="n2"}', values: '100000000000x400' }
      # 25 GB are left and 10 GB go each hour.
      - { series: 'tanist_disk_free_bytes{cluster="shop",node="n3"}', values: '40000000000-41666666x400' }
      - { series: 'tanist_disk_size_bytes{cluster="shop",node="n3"}', values: '100000000000x400' }
    promql_expr_test:
      - expr: 'count by (alertname, node, slot) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="TanistSlotFillsDisk",node="n1",slot="reports"}', value: 1 }
          - { labels: '{alertname="TanistDiskFills",node="n2"}', value: 1 }
          - { labels: '{alertname="TanistDiskFills",node="n3"}', value: 1 }
    alert_rule_test:
      - alertname: TanistSlotFillsDisk
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, cluster: shop, node: n1, slot: reports }
            exp_annotations:
              summary: "Replication slot reports on n1 retains 27.94GiB of WAL"
              description: >-
                The slot may fill the disk, which stops PostgreSQL. Restore the slot's consumer, or drop an unused
                slot with SELECT pg_drop_replication_slot('reports'). Slots whose names start with tanist_ belong to
                members; use 'tanist member remove NODE' for those.

  - name: repeated failovers, a delayed agent and an unknown commit outcome
    interval: 15s
    input_series:
      - { series: 'tanist_recent_failovers{cluster="shop",node="n1"}', values: '0x20 1x20 2x20 3x20 4x100' }
      - { series: 'tanist_agent_late_turns_total{cluster="shop",node="n1"}', values: '0+1x200' }
      - { series: 'tanist_proxy_commits_settled_total{cluster="shop",instance="a:9187",fate="unknown"}', values: '0x80 1x100' }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="TanistFlapping"}', value: 1 }
          - { labels: '{alertname="TanistAgentLate"}', value: 1 }
          - { labels: '{alertname="TanistCommitsUnknown"}', value: 1 }

  - name: backups that fail, are overdue or wait for a restart
    interval: 1m
    input_series:
      - { series: 'tanist_role{cluster="full",node="n1",role="leader"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="full",node="n1",code="TAN1076"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="full",node="n1",code="TAN1071"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="full",node="n1",code="TAN1073"}', values: '1x60' }
      - { series: 'tanist_role{cluster="late",node="n1",role="leader"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="late",node="n1",code="TAN1072"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="late",node="n1",code="TAN1074"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="late",node="n1",code="TAN1075"}', values: '1x60' }
      - { series: 'tanist_role{cluster="new",node="n1",role="leader"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="new",node="n1",code="TAN1070"}', values: '1x60' }
    promql_expr_test:
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="TanistArchivingFails",cluster="full"}', value: 1 }
          - { labels: '{alertname="TanistBackupChainBroken",cluster="late"}', value: 1 }
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="TanistArchivingFails",cluster="full"}', value: 1 }
          - { labels: '{alertname="TanistBackupChainBroken",cluster="late"}', value: 1 }
          - { labels: '{alertname="TanistBackupMissing",cluster="full"}', value: 1 }
          - { labels: '{alertname="TanistBackupMissing",cluster="late"}', value: 1 }
          - { labels: '{alertname="TanistBackupMissing",cluster="new"}', value: 1 }
          - { labels: '{alertname="TanistRestoreUnproven",cluster="full"}', value: 1 }
          - { labels: '{alertname="TanistRestoreUnproven",cluster="late"}', value: 1 }

  - name: damaged backups and a failed expiry
    interval: 1m
    input_series:
      - { series: 'tanist_role{cluster="shop",node="n1",role="leader"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN1078"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN1081"}', values: '1x60' }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="TanistBackupDamaged"}', value: 1 }
          - { labels: '{alertname="TanistBackupWarning"}', value: 1 }

  - name: an idle database, a brief archiving failure and the outdated view of a partitioned standby
    interval: 1m
    input_series:
      - { series: 'tanist_role{cluster="shop",node="n1",role="leader"}', values: '1x60' }
      - { series: 'tanist_backup_archive_age_seconds{cluster="shop",node="n1"}', values: '86400+60x60' }
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN1076"}', values: '1x2 stale' }
      - { series: 'tanist_role{cluster="shop",node="n2",role="leader"}', values: '0x60' }
      - { series: 'tanist_problem{cluster="shop",node="n2",code="TAN1072"}', values: '1x60' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 6m }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 45m }

  - name: the members' own checks
    interval: 1m
    input_series:
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN0681"}', values: '1x20' }
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN0682"}', values: '1x20' }
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN0760"}', values: '1x20' }
      - { series: 'tanist_problem{cluster="single",node="n1",code="TAN0750"}', values: '1x20' }
    promql_expr_test:
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="TanistCriticalCheckFails",cluster="shop"}', value: 1 }
          - { labels: '{alertname="TanistVolumeFault",cluster="shop"}', value: 1 }
          - { labels: '{alertname="TanistWraparoundApproaches",cluster="shop"}', value: 1 }

  - name: a proxy that still works, but will stop
    interval: 1m
    input_series:
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN0855"}', values: '1x60' }
      - { series: 'tanist_problem{cluster="shop",node="n1",code="TAN0856"}', values: '1x60' }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="TanistCertificateExpires"}', value: 1 }
          - { labels: '{alertname="TanistProxyCannotRestart"}', value: 1 }

  - name: many switchovers, after which a delayed standby does not stream
    interval: 1m
    input_series:
      - { series: 'tanist_elections_total{cluster="shop",node="n1"}', values: '1+1x60' }
      - { series: 'tanist_recent_failovers{cluster="shop",node="n1"}', values: '0x60' }
      - { series: 'tanist_role{cluster="shop",node="n1",role="leader"}', values: '1x60' }
      - { series: 'tanist_member_state{cluster="shop",node="n1",member="n4",role="standby",state="catching-up"}', values: '1x60' }
      - { series: 'tanist_member_may_lag{cluster="shop",node="n1",member="n4"}', values: '1x60' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 40m }
