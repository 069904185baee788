# Alerting rules for totemd clusters; see docs/monitoring.md. In prometheus.yml:
#   rule_files: [/usr/share/totemd/monitoring/totemd.rules.yml]
#
# The cluster label is joined from totemd_info on job and instance. An alert about the whole cluster fires once,
# however many nodes report the problem.
groups:
  - name: totemd
    rules:
      - record: cluster:totemd_quorate:max
        expr: max by (cluster) (ha_cluster_corosync_quorate * on (job, instance) group_left (cluster) totemd_info)

      - alert: TotemdNoQuorum
        expr: cluster:totemd_quorate:max == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }}: no node has quorum"
          description: "The cluster accepts no changes until enough nodes return. Run totemctl cluster status."

      - alert: TotemdNodeWithoutQuorum
        expr: |
          ha_cluster_corosync_quorate * on (job, instance) group_left (cluster, node) totemd_info == 0
            and on (cluster) cluster:totemd_quorate:max == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has no quorum, but other nodes do"
          description: "The node is cut off or excluded. Run totemctl cluster status on it for the reason."

      - alert: TotemdNodeMissing
        expr: max by (cluster, node) (totemd_member * on (job, instance) group_left (cluster) totemd_info) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is not a member of any ring"
          description: "The host or its daemon is down, or the node never joined."

      - alert: TotemdDown
        expr: totemd_up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "totemd on {{ $labels.instance }} is not responding"
          description: "Check systemctl status totemd."

      - alert: TotemdNoMetrics
        expr: time() - node_textfile_mtime_seconds{file=~"(.*/)?totemd.prom"} > 180
        labels:
          severity: warning
        annotations:
          summary: "the totemd metrics on {{ $labels.instance }} are stale"
          description: "Check systemctl status totemd-metrics.timer totemd-metrics."

      - alert: TotemdNoReserve
        # Votes are missing, and losing the member with the most votes would cost quorum. A ready witness's vote is on standby.
        expr: |
          max by (cluster) (
            (
              ha_cluster_corosync_quorum_votes{type="total_votes"}
                - on (job, instance) max by (job, instance) (ha_cluster_corosync_member_votes)
                < on (job, instance) ha_cluster_corosync_quorum_votes{type="quorum"}
            )
            * on (job, instance) group_left (cluster) totemd_info
          )
          and on (cluster) max by (cluster) (
            (
              ha_cluster_corosync_quorum_votes{type="total_votes"}
                < on (job, instance) ha_cluster_corosync_quorum_votes{type="expected_votes"}
            )
            * on (job, instance) group_left (cluster) totemd_info
          )
          and on (cluster) cluster:totemd_quorate:max == 1
          unless on (cluster) min by (cluster) (totemd_witness_ready * on (job, instance) group_left (cluster) totemd_info) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: one more node failure may cost quorum"
          description: "Bring the missing nodes back."

      - alert: TotemdLinkDown
        expr: ha_cluster_corosync_rings * on (job, instance) group_left (cluster, node) totemd_info == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: link {{ $labels.number }} of {{ $labels.node }} does not reach all members"
          description: "The ring continues on another link. Run totemctl nodes --all to see which links are down."

      - alert: TotemdLoss
        # Use each node's best path to another member: a faulty node loses packets on all its paths.
        expr: |
          min by (cluster, node) (
            max by (job, instance, node) (totemd_loss_ratio) * on (job, instance) group_left (cluster) totemd_info
          ) > 0.05
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} loses {{ $value | humanizePercentage }} of its packets"
          description: "Check the host's cable, switch port and interface counters (ip -s link)."

      - alert: TotemdRestless
        expr: increase(totemd_ring_operational_entered_total[10m]) * on (job, instance) group_left (cluster, node) totemd_info > 5
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: the membership of {{ $labels.node }}'s ring keeps changing"
          description: "The daemon's log gives the reason for each change."

      - alert: TotemdStalls
        expr: increase(totemd_stalls_total[10m]) * on (job, instance) group_left (cluster, node) totemd_info > 5
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }}'s daemon stalls repeatedly"
          description: "The host is overloaded or does not schedule the daemon, which delays all messages in the cluster."

      - alert: TotemdWarning
        expr: totemd_warnings * on (job, instance) group_left (cluster, node) totemd_info > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has a warning: {{ $labels.kind }}"
          description: "Run totemctl cluster status on that node for advice."

      - alert: TotemdConfigurationsDiffer
        expr: |
          max by (cluster) (totemd_configuration_version * on (job, instance) group_left (cluster) totemd_info)
            != min by (cluster) (totemd_configuration_version * on (job, instance) group_left (cluster) totemd_info)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: nodes have different configuration versions"
          description: "In a ring configured by hand, make the files identical and reload. Otherwise run totemctl cluster status."

      - alert: TotemdServiceDown
        expr: max by (cluster, subject) (totemd_problem{check="services"} * on (job, instance) group_left (cluster) totemd_info)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.subject }} is not running, or cannot be stopped"
          description: "Run totemctl service status for the reason."

      - alert: TotemdCheckFailed
        # The rules above cover the excluded checks. Without quorum, most other checks fail as a consequence.
        expr: |
          max by (cluster, check, severity, subject) (
            totemd_problem{check!~"quorum|quorum_margin|members|links|daemon_warnings|services"}
              * on (job, instance) group_left (cluster) totemd_info
            and on (job, instance) ha_cluster_corosync_quorate == 1
          )
        for: 2m
        annotations:
          summary: "{{ $labels.cluster }}: health check {{ $labels.check }} fails for {{ $labels.subject }}"
          description: "Run totemctl health for the evidence and advice."

      - alert: TotemdHealthUnknown
        expr: totemd_health * on (job, instance) group_left (cluster, node) totemd_info == 3
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} cannot evaluate all health checks"
          description: "Run totemctl health on that node."
