# What an operator of a Tanist cluster must be woken by, and no more.
#
# Every rule says what to do. The figures are explained in docs/reference/metrics.md; the rules are
# tried out in alerts.test.yml, with `promtool test rules`. `tanist export prometheus`
# prints a scrape configuration that goes with them: the jobs are called tanist and
# tanist-proxy, and `up` has the label `cluster`.
groups:
  - name: tanist
    rules:
      - alert: TanistNotWritable
        expr: max by (cluster) (tanist_writable) == 0 unless on (cluster) tanist_phase{phase="following"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }} takes no writes"
          description: >-
            A failover takes about a second, so something keeps it from ending. 'tanist status' says what is
            waited for and what to do: most often a host that must come back. If it never will, 'tanist failover
            --accept-loss NODE' goes on without it; with --dry-run it only says what that could lose.

      - alert: TanistNobodyAnswers
        expr: max by (cluster) (up{job="tanist"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No agent of {{ $labels.cluster }} answers"
          description: >-
            Either all hosts are gone, or the way from Prometheus to them is. Try 'tanist status' from an
            application's host: if it answers there, the network is to be mended, not the cluster.

      - alert: TanistNoFailureSurvivable
        expr: >-
          max by (cluster) (tanist_failures_survivable) == 0
          and max by (cluster) (tanist_writable) == 1
          unless (max by (cluster) (tanist_store_voters) >= 1) <= 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }} takes writes, but would not survive the loss of one more host"
          description: >-
            'tanist status' shows which member is unreachable, stopped or behind, or that failover is paused. Bring it back: start its host
            or 'tanist run' there. A member that can't catch up is made anew with 'tanist reinit NODE'.

      - alert: TanistDataAtRisk
        expr: >-
          max by (cluster) (tanist_degraded) == 1
          or max by (cluster) (tanist_at_risk_bytes) > 64 * 1024 * 1024
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Acknowledged commits of {{ $labels.cluster }} are on too few disks"
          description: >-
            If the leader's host were lost now, so would be what was just written. Bring back the standbys that
            'tanist status' shows as missing or behind. Until then do not restart the leader.

      - alert: TanistStandbyNotStreaming
        expr: >-
          max by (cluster, member) (
            tanist_member_state{role="standby", state!~"streaming|cloning|rewinding"}
            and on (cluster, node) (tanist_role{role="leader"} == 1 or tanist_phase{phase="following"} == 1)
          ) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.member }} of {{ $labels.cluster }} has not followed its leader for 10 minutes"
          description: >-
            'tanist status' says what is wrong with it. If its host is well, look at the log of 'tanist run' there,
            and at log/postgres.log in its data directory. 'tanist reinit {{ $labels.member }}' makes its copy anew.

      - alert: TanistSlotFillsDisk
        expr: tanist_slot_retained_bytes > on (cluster, node) group_left () tanist_disk_free_bytes / 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.node }} keeps {{ $value | humanize1024 }}B of WAL for slot {{ $labels.slot }}, and the disk
            has little more to give
          description: >-
            A full disk stops PostgreSQL. Bring back whoever reads from the slot. A slot that nobody needs any more
            is dropped with SELECT pg_drop_replication_slot('{{ $labels.slot }}'); those whose names begin with
            tanist_ belong to members: take the member out with 'tanist member remove NODE' instead.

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
            {{ $value | humanizePercentage }} of it is free. A full disk stops PostgreSQL, and a standby's fills like
            its leader's. Give it more room, or remove what does not belong there; never remove files from pg_wal.
            If tanist_wal_files_bytes is what grows, look at archiving and at replication slots.

      - alert: TanistStoreWithoutMajority
        expr: max by (cluster) (tanist_store_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The agents of {{ $labels.cluster }} have no majority: no failover can be agreed on"
          description: >-
            More than half of the members must reach one another. Start the agents that are down, and mend the
            network between hosts (port 8009, unless configured otherwise). The leader may still take writes.

      - alert: TanistFlapping
        expr: max by (cluster) (increase(tanist_elections_total[30m])) > 3.5
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }} changes its leader again and again"
          description: >-
            'tanist history' says why each time. If leaders fall silent, their hosts or the network between them are
            overloaded or broken: move load away. 'tanist pause' stops automatic failovers while you look; do not
            forget 'tanist resume'.

      - alert: TanistCommitsUnknown
        expr: sum by (cluster, instance) (increase(tanist_proxy_commits_settled_total{fate="unknown"}[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Applications behind the proxy {{ $labels.instance }} do not know whether commits of theirs were made"
          description: >-
            A server was lost while it committed, and the proxy could not find out in time what became of it. Each
            such client got an error that says so, and the proxy's log tells of each: look whether its last write is
            there before it is made again.

      - alert: TanistAgentLate
        expr: increase(tanist_agent_late_turns_total[10m]) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent of {{ $labels.node }} gets too little processor time"
          description: >-
            It ran late {{ $value | humanize }} times in 10 minutes. A leader whose agent is late is taken for dead in
            the end. Look what else runs on the host, and whether it swaps or is stolen from by its neighbours.
