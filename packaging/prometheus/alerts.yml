# Prometheus alerting rules for a Tanist cluster. See docs/reference/alerts.md.
#
# The rules expect the scrape configuration that `tanist export prometheus` prints: jobs named
# tanist and tanist-proxy, and a `cluster` label on `up`. They are tested by alerts.test.yml.
groups:
  - name: tanist
    rules:
      - alert: TanistNotWritable
        expr: max by (cluster) (tanist_writable) == 0 unless on (cluster) tanist_phase{phase="following"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} is not writable"
          description: >-
            A failover normally completes within seconds. Run 'tanist status' for the cause; often a
            host must be restored. If that host is permanently lost, 'tanist failover --accept-loss NODE'
            proceeds without it. Add --dry-run first to see what could be lost.

      - alert: TanistNobodyAnswers
        expr: max by (cluster) (up{job="tanist"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "All agents of cluster {{ $labels.cluster }} are unreachable"
          description: >-
            Either all hosts are down or Prometheus cannot reach them. Run 'tanist status' from an application
            host. If it succeeds, fix the network between Prometheus and the cluster.

      - alert: TanistNoFailureSurvivable
        expr: >-
          max by (cluster) (tanist_failures_survivable) == 0
          and max by (cluster) (tanist_writable) == 1
          unless (max by (cluster) (tanist_store_voters) >= 1) <= 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} is writable but cannot tolerate a host failure"
          description: >-
            Run 'tanist status' to see which member is unreachable, stopped or lagging, or whether failover is
            paused. Start the member's host, or Tanist on that host. Re-clone a member that cannot catch up with
            'tanist reinit NODE'.

      - alert: TanistDataAtRisk
        expr: >-
          max by (cluster) (tanist_degraded) == 1
          or max by (cluster) (tanist_at_risk_bytes) > 64 * 1024 * 1024
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Acknowledged commits of cluster {{ $labels.cluster }} are not sufficiently replicated"
          description: >-
            Recent commits could be lost if the primary's host failed now. Restore the standbys that 'tanist
            status' shows as unreachable or lagging. Do not restart the primary until then.

      - alert: TanistStandbyNotStreaming
        expr: >-
          max by (cluster, member) (
            tanist_member_state{role="standby", state!~"streaming|cloning|rewinding"}
            and on (cluster, node) (tanist_role{role="leader"} == 1 or tanist_phase{phase="following"} == 1)
            unless on (cluster, node, member) tanist_member_may_lag == 1
          ) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Standby {{ $labels.member }} of cluster {{ $labels.cluster }} has not streamed WAL for 10 minutes"
          description: >-
            Run 'tanist status' for the cause. If the host is up, check the log of 'tanist run' and
            log/postgres.log in its data directory. To re-clone the standby, run 'tanist reinit
            {{ $labels.member }}'.

      - alert: TanistSlotFillsDisk
        expr: tanist_slot_retained_bytes > on (cluster, node) group_left () tanist_disk_free_bytes / 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Replication slot {{ $labels.slot }} on {{ $labels.node }} retains {{ $value | humanize1024 }}B of WAL"
          description: >-
            The slot may fill the disk, which stops PostgreSQL. Restore the slot's consumer, or drop an unused
            slot with SELECT pg_drop_replication_slot('{{ $labels.slot }}'). Slots whose names start with
            tanist_ belong to members; use 'tanist member remove NODE' for those.

      - alert: TanistDiskFills
        expr: >-
          tanist_disk_free_bytes / tanist_disk_size_bytes < 0.1
          or (tanist_disk_free_bytes / tanist_disk_size_bytes < 0.3
              and predict_linear(tanist_disk_free_bytes[1h], 4 * 3600) < 0)
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.node }} is nearly full"
          description: >-
            {{ $value | humanizePercentage }} of the disk is free. A full disk stops PostgreSQL, and standbys
            grow with the primary. Add space or remove unrelated files; never remove files from pg_wal. If
            tanist_wal_files_bytes is growing, check WAL archiving and replication slots.

      - alert: TanistStoreWithoutMajority
        expr: max by (cluster) (tanist_store_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The state store of cluster {{ $labels.cluster }} has no quorum, so failover is not possible"
          description: >-
            A majority of the voting members must reach each other. Start the agents that are down and check the
            network between the hosts (port 8009 by default). The primary may still accept writes.

      - alert: TanistFlapping
        expr: max by (cluster) (tanist_recent_failovers) >= 4
        labels:
          severity: critical
        annotations:
          summary: "The primary of cluster {{ $labels.cluster }} is changing repeatedly"
          description: >-
            Run 'tanist history' for the cause of each change. Heartbeat timeouts indicate overloaded or faulty
            hosts or networks. 'tanist pause' disables automatic failover while you investigate; run 'tanist
            resume' afterwards.

      - alert: TanistCommitsUnknown
        expr: sum by (cluster, instance) (increase(tanist_proxy_commits_settled_total{fate="unknown"}[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Proxy {{ $labels.instance }} could not determine the outcome of some commits"
          description: >-
            A server failed during a commit, and the proxy could not resolve the outcome in time. Each affected
            client received an error, and the proxy logged each case. Check whether the transaction committed
            before retrying it.

      - alert: TanistAgentLate
        expr: increase(tanist_agent_late_turns_total[10m]) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent on {{ $labels.node }} is not getting enough CPU time"
          description: >-
            The agent's main loop ran late {{ $value | humanize }} times in 10 minutes. Long delays on the
            primary cause a failover. Check the host for competing processes, swapping and CPU steal time.

      - alert: TanistVolumeFault
        expr: max by (cluster) (tanist_problem{code="TAN0681"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A volume in cluster {{ $labels.cluster }} has failed or is nearly full"
          description: >-
            Run 'tanist status' for the member, the directory and the fault. Repair or enlarge the volume; the member
            then recovers by itself.

      - alert: TanistWraparoundApproaches
        expr: max by (cluster) (tanist_problem{code="TAN0682"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A database of cluster {{ $labels.cluster }} is approaching transaction ID wraparound"
          description: >-
            PostgreSQL will refuse all writes, and a failover will not help. Run 'tanist status' for the database. End
            old transactions, drop unused replication slots, and run VACUUM there.

      - alert: TanistCriticalCheckFails
        expr: max by (cluster, code) (tanist_problem{code=~"TAN0(22[123]|75[3-9]|76[0-35-8]|77[0-389]|78[13489]|79[0235-8]|86[234])"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Check {{ $labels.code }} fails in cluster {{ $labels.cluster }}"
          description: >-
            Clients fail, or the next failover or restart could. Run 'tanist doctor' for the finding and its fix.

      - alert: TanistCertificateExpires
        expr: max by (cluster) (tanist_problem{code=~"TAN0776|TAN0855"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A certificate or revocation list of cluster {{ $labels.cluster }} expires soon"
          description: >-
            Run 'tanist status' for the host, the file and the fix.

      - alert: TanistProxyCannotRestart
        expr: max by (cluster) (tanist_problem{code="TAN0856"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A proxy would not find cluster {{ $labels.cluster }} after a restart"
          description: >-
            Run 'tanist status' for its name, and list the current members in its cluster.agents.

      # The agents compare the backup ages with the cluster's schedule, so these rules need no thresholds.
      - alert: TanistArchivingFails
        expr: >-
          max by (cluster) (
            tanist_problem{code="TAN1076"} and on (cluster, node) tanist_role{role="leader"} == 1
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "WAL archiving of cluster {{ $labels.cluster }} is failing or behind"
          description: >-
            Unarchived WAL cannot be restored, and accumulates until the primary's disk is full. Run 'tanist
            status' for the amount, and read the primary's PostgreSQL log for the error. Never remove files from
            pg_wal.

      - alert: TanistBackupChainBroken
        expr: >-
          max by (cluster) (
            tanist_problem{code="TAN1075"} and on (cluster, node) tanist_role{role="leader"} == 1
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Recent commits of cluster {{ $labels.cluster }} cannot be restored from its backups"
          description: >-
            The repository lacks a WAL file or a usable backup. Run 'tanist backup now --full'. 'tanist backup
            list' shows what can still be restored.

      - alert: TanistBackupDamaged
        expr: >-
          max by (cluster) (
            tanist_problem{code="TAN1078"} and on (cluster, node) tanist_role{role="leader"} == 1
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The database or the backup repository of cluster {{ $labels.cluster }} has damaged files"
          description: >-
            Run 'tanist status' for the files and the remedy. 'tanist backup list' shows what can be restored.

      - alert: TanistBackupWarning
        expr: >-
          max by (cluster, code) (
            tanist_problem{code=~"TAN10(77|79|80|81|82|83)"} and on (cluster, node) tanist_role{role="leader"} == 1
          )
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The backups of cluster {{ $labels.cluster }} need attention ({{ $labels.code }})"
          description: >-
            pgBackRest has warned, expiry has failed, or a member cannot use the repository. Run 'tanist status'.

      - alert: TanistBackupMissing
        expr: >-
          max by (cluster) (
            tanist_problem{code=~"TAN1070|TAN1071|TAN1072"} and on (cluster, node) tanist_role{role="leader"} == 1
          )
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Backups of cluster {{ $labels.cluster }} are failing, overdue or waiting for a restart"
          description: >-
            Run 'tanist status' for the cause and the age of the last backup. Fix the cause, then run 'tanist
            backup now'.

      - alert: TanistRestoreUnproven
        expr: >-
          max by (cluster) (
            tanist_problem{code=~"TAN1073|TAN1074"} and on (cluster, node) tanist_role{role="leader"} == 1
          )
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The restore test of cluster {{ $labels.cluster }} has failed or is overdue"
          description: >-
            The backups may not be restorable. Run 'tanist status' for the cause and the age of the last proven
            restore. Fix the cause, then run 'tanist backup verify'.
