# Alert rules for Gossip CDN. Each network is one job, whose name begins with gossip-cdn.
#
# A critical alert means that data is lost or that requests fail now. A warning can wait for working hours.

groups:
  # Every node counts the files of the whole network. The worst answer counts, so each problem is one alert.
  - name: gossip-cdn-data
    rules:
      - alert: GossipCdnFilesLost
        expr: max by (job) (gossip_cdn_files{state="lost"}) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Files of which no node has a copy: {{ $value | printf "%.0f" }}'
          description: Run `gossip-cdn ls --lost`, which lists them and says what to do.

      - alert: GossipCdnFilesDamaged
        expr: max by (job) (gossip_cdn_files{state="damaged"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Files without an intact copy: {{ $value | printf "%.0f" }}'
          description: Check the disks. `gossip-cdn ls --lost` lists the files. Uploading the same content repairs one.

      - alert: GossipCdnFilesUnavailable
        expr: max by (job) (gossip_cdn_files{state="unavailable"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Files whose only copies are on nodes or disks that do not answer: {{ $value | printf "%.0f" }}'
          description: Start the nodes that are down. `gossip-cdn ls --lost` lists the files and these nodes.

      - alert: GossipCdnFilesUnderReplicated
        expr: max by (job) (gossip_cdn_files{state="under_replicated"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Files with too few copies: {{ $value | printf "%.0f" }}'
          description: >-
            Run `gossip-cdn doctor` for the cause, and `gossip-cdn ls --at-risk` for the files. A node may be down, or
            the others may have no space for the copies.

      # Without a count, the three rules above would stay silent. A large network counts only every few hours.
      - alert: GossipCdnFilesNotCounted
        expr: >-
          max by (job) (gossip_cdn_build_info)
          unless max by (job) (gossip_cdn_files_counted_timestamp_seconds) > time() - 24 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: No node has a recent count of the copies of the files
          description: Lost files would not be noticed. Run `gossip-cdn doctor`, and check the logs and the clocks.

  - name: gossip-cdn-network
    rules:
      - alert: GossipCdnNodeDown
        expr: up{job=~"gossip-cdn.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: Check that the node runs, and that the key of Prometheus is valid and has the metrics right.

      # No other rule can fire while no node is scraped.
      - alert: GossipCdnAllNodesDown
        expr: max by (job) (up{job=~"gossip-cdn.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any node of {{ $labels.job }}
          description: Check that the nodes run, and that the key of Prometheus is valid and has the metrics right.

      - alert: GossipCdnMemberDead
        expr: max by (job) (gossip_cdn_members{state="dead"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Members that another node cannot reach: {{ $value }}'
          description: >-
            `gossip-cdn member ls` names them. Start them or check the network. If one is gone for good, run
            `gossip-cdn member forget ID`.

      - alert: GossipCdnNoMajority
        expr: gossip_cdn_voters > 0 and 2 * gossip_cdn_voters_live <= gossip_cdn_voters
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot reach a majority of the voters'
          description: >-
            Strong buckets fail at this node. Start the voters that are down. If their disks are lost, see
            `gossip-cdn data recover`.

      - alert: GossipCdnNodeBehind
        expr: gossip_cdn_catching_up + gossip_cdn_log_full + gossip_cdn_history_superseded > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} does not follow the log of writes'
          description: Strong buckets fail at this node. Run `gossip-cdn doctor` there for the cause.

      - alert: GossipCdnMixedVersions
        expr: count by (job) (count by (job, version) (gossip_cdn_build_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: The nodes have run different versions for a day
          description: Finish the upgrade. `gossip-cdn member ls` shows the version of each node.

  - name: gossip-cdn-node
    rules:
      - alert: GossipCdnNodeNotReady
        expr: gossip_cdn_ready == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not been ready for half an hour'
          description: Its /readyz gives the reason. This is expected while you drain the node.

      # Status 501 is the answer to unsupported S3 features, and a node that is not ready answers 503 to its probes.
      - alert: GossipCdnRequestsFailing
        expr: >-
          sum by (job, instance) (
            rate(gossip_cdn_requests_total{api!="peer", operation!="monitoring", status=~"5..", status!="501"}[5m])
          )
          / sum by (job, instance) (rate(gossip_cdn_requests_total{api!="peer", operation!="monitoring"}[5m]))
          > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests at {{ $labels.instance }} fail'
          description: Run `gossip-cdn doctor` at that node. Its log shows the error of each request.

      - alert: GossipCdnStoreFailing
        expr: gossip_cdn_store_ailing == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot write to its disk'
          description: The log of the node shows the error. Writes resume by themselves when the disk works again.

      - alert: GossipCdnDiskOffline
        expr: gossip_cdn_block_disks_unusable > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot use one of its disks'
          description: It is offline or read-only. Run `gossip-cdn doctor` there for the cause.

      - alert: GossipCdnObjectStoreFailing
        expr: gossip_cdn_object_store_failing == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot use its object store'
          description: The log of the node shows the error. Check the credentials and the endpoint of --remote-tier.

      # The cache and the trash may fill the disk, but they give way when the space is needed.
      - alert: GossipCdnDiskAlmostFull
        expr: >-
          (
            gossip_cdn_disk_free_bytes + gossip_cdn_disk_cache_bytes + gossip_cdn_disk_trash_bytes
            - gossip_cdn_disk_reserve_bytes - gossip_cdn_disk_headroom_bytes
          ) / gossip_cdn_disk_size_bytes < 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Less than a tenth of the disk of {{ $labels.instance }} is left for uploads
          description: Delete files, enlarge the disk, or add a node.

      - alert: GossipCdnSpaceAlmostFull
        expr: (gossip_cdn_block_bytes - gossip_cdn_cache_bytes) / (gossip_cdn_space_bytes > 0) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its space'
          description: Delete files, raise --space, or add a node.

      - alert: GossipCdnDamageFound
        expr: increase(gossip_cdn_blocks_found_damaged_total[1h]) > 0 or gossip_cdn_blocks_damaged > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has found damaged or missing copies'
          description: >-
            The node replaces them if another node has a copy. Check its disk, and run `gossip-cdn data scrub`.

      - alert: GossipCdnOverloaded
        expr: gossip_cdn_overloaded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} gets more uploads than it can complete'
          description: Let clients send fewer uploads at once, spread them over all nodes, or add nodes.

      - alert: GossipCdnCertificateExpiring
        expr: gossip_cdn_certificate_expiry_timestamp_seconds < time() + 7 * 24 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} is missing, or expires within a week
          description: Replace the files of --tls-cert. With --tls-name, the log shows why the renewal fails.

      # Remove "> 0" to be warned also if the network has never had a backup.
      - alert: GossipCdnBackupOverdue
        expr: abs(time() - max by (job) (gossip_cdn_last_backup_timestamp_seconds > 0)) > 2 * 24 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The network has no complete backup from the last two days
          description: Run `gossip-cdn backup`. If a timer should have done that, its log says why it has failed.

      - alert: GossipCdnEventsDelayed
        expr: max by (job, webhook) (gossip_cdn_webhook_delay_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: Bucket events have waited for the webhook {{ $labels.webhook }} for {{ $value | humanizeDuration }}
          description: Repair the receiver. `gossip-cdn webhook ls` shows the last error.

      - alert: GossipCdnEventsDropped
        expr: max by (job, webhook) (gossip_cdn_webhook_dropped_events) > 0
        labels: {severity: critical}
        annotations:
          summary: The webhook {{ $labels.webhook }} has missed {{ $value }} bucket events
          description: Let the receiver read its buckets again, and then run `gossip-cdn webhook reset`.
