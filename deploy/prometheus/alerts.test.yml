# Tests of the alert rules: `promtool test rules alerts.test.yml`. Each series has one value a minute.
#
# Each test lists all alerts that fire at a time. So it also fails if an alert fires too early, or for a healthy node.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: lost files fire at once and only once, even if one node has not noticed them
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="a", state="lost"}', values: 0 0 6 6 0}
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="b", state="lost"}', values: 0 0 5 6 0}
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="c", state="lost"}', values: 0x4}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="GossipCdnFilesLost"}', value: 1}
      - {expr: *firing, eval_time: 4m, exp_samples: []}
    alert_rule_test:
      - alertname: GossipCdnFilesLost
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: gossip-cdn, severity: critical}
            exp_annotations:
              summary: 'Files of which no node has a copy: 6'
              description: Run `gossip-cdn ls --lost`, which lists them and says what to do.

  - name: damaged files fire only if the nodes do not repair them
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="a", state="damaged"}', values: 1 0 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="GossipCdnFilesDamaged"}', value: 1}

  - name: a short restart fires nothing, but files that stay unavailable or under-replicated do
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="a", state="unavailable"}', values: 3 3 0 3x20}
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="a", state="under_replicated"}', values: 9 9 0 9x20}
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="a", state="copying"}', values: 7x23}
      - {series: 'gossip_cdn_files{job="gossip-cdn", instance="a", state="replicated"}', values: 90x23}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="GossipCdnFilesUnavailable"}', value: 1}
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="GossipCdnFilesUnavailable"}', value: 1}
          - {labels: '{alertname="GossipCdnFilesUnderReplicated"}', value: 1}

  - name: a count that is missing or a day old fires
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_build_info{job="gossip-cdn", instance="a"}', values: 1x1530}
      - {series: 'gossip_cdn_files_counted_timestamp_seconds{job="gossip-cdn", instance="a"}', values: _x40 2400x1490}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="GossipCdnFilesNotCounted"}', value: 1}
      - {expr: *firing, eval_time: 24h, exp_samples: []}
      - expr: *firing
        eval_time: 25h20m
        exp_samples:
          - {labels: '{alertname="GossipCdnFilesNotCounted"}', value: 1}

  - name: one node that is down is a warning, all of them are critical, and other jobs do not count
    interval: 1m
    input_series:
      - {series: 'up{job="gossip-cdn", instance="a"}', values: 0x20}
      - {series: 'up{job="gossip-cdn", instance="b"}', values: 1x9 0x10}
      - {series: 'up{instance="c", job="mail"}', values: 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="GossipCdnNodeDown", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="GossipCdnNodeDown", instance="a"}', value: 1}
          - {labels: '{alertname="GossipCdnAllNodesDown"}', value: 1}

  - name: a dead member fires, and one that has left does not
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_members{job="gossip-cdn", instance="a", state="left"}', values: 1x30}
      - {series: 'gossip_cdn_members{job="gossip-cdn", instance="a", state="dead"}', values: 0x14 1x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="GossipCdnMemberDead"}', value: 1}

  - name: half of the voters are no majority, and a node without a history needs none
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_voters{job="gossip-cdn", instance="a"}', values: 4x5}
      - {series: 'gossip_cdn_voters_live{job="gossip-cdn", instance="a"}', values: 2x5}
      - {series: 'gossip_cdn_voters{job="gossip-cdn", instance="b"}', values: 3x5}
      - {series: 'gossip_cdn_voters_live{job="gossip-cdn", instance="b"}', values: 2x5}
      - {series: 'gossip_cdn_voters{job="gossip-cdn", instance="c"}', values: 0x5}
      - {series: 'gossip_cdn_voters_live{job="gossip-cdn", instance="c"}', values: 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="GossipCdnNoMajority", instance="a"}', value: 1}

  - name: each reason for not following the log fires
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_catching_up{job="gossip-cdn", instance="a"}', values: 1x20}
      - {series: 'gossip_cdn_log_full{job="gossip-cdn", instance="a"}', values: 0x20}
      - {series: 'gossip_cdn_history_superseded{job="gossip-cdn", instance="a"}', values: 0x20}
      - {series: 'gossip_cdn_catching_up{job="gossip-cdn", instance="b"}', values: 0x20}
      - {series: 'gossip_cdn_log_full{job="gossip-cdn", instance="b"}', values: 1x20}
      - {series: 'gossip_cdn_history_superseded{job="gossip-cdn", instance="b"}', values: 0x20}
      - {series: 'gossip_cdn_catching_up{job="gossip-cdn", instance="c"}', values: 0x20}
      - {series: 'gossip_cdn_log_full{job="gossip-cdn", instance="c"}', values: 0x20}
      - {series: 'gossip_cdn_history_superseded{job="gossip-cdn", instance="c"}', values: 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GossipCdnNodeBehind", instance="a"}', value: 1}
          - {labels: '{alertname="GossipCdnNodeBehind", instance="b"}', value: 1}
          - {labels: '{alertname="GossipCdnNodeBehind", instance="c"}', value: 1}

  - name: different versions fire after a day
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_build_info{job="gossip-cdn", instance="a", version="1"}', values: 1x1450}
      - {series: 'gossip_cdn_build_info{job="gossip-cdn", instance="b", version="1"}', values: 1x1450}
      - {series: 'gossip_cdn_build_info{job="gossip-cdn", instance="c", version="2"}', values: 1x1450}
      - {series: 'gossip_cdn_files_counted_timestamp_seconds{job="gossip-cdn", instance="a"}', values: 0+60x1450}
    promql_expr_test:
      - {expr: *firing, eval_time: 23h, exp_samples: []}
      - expr: *firing
        eval_time: 24h
        exp_samples:
          - {labels: '{alertname="GossipCdnMixedVersions"}', value: 1}

  - name: a node that stays unready fires, and one that catches up does not
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_ready{job="gossip-cdn", instance="a"}', values: 0x30}
      - {series: 'gossip_cdn_ready{job="gossip-cdn", instance="b"}', values: 0x20 1x9}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="GossipCdnNodeNotReady", instance="a"}', value: 1}

  - name: server errors fire, but not those of probes, peers or unsupported features
    interval: 1m
    input_series:
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="a", api="s3", operation="GetObject", status="200"}'
        values: 0+90x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="a", api="s3", operation="PutObject", status="503"}'
        values: 0+10x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="b", api="s3", operation="GetObject", status="200"}'
        values: 0+99x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="b", api="s3", operation="PutObject", status="503"}'
        values: 0+1x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="b", api="s3", operation="GetObject", status="404"}'
        values: 0+50x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="b", api="s3", operation="other", status="501"}'
        values: 0+50x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="b", api="http", operation="monitoring", status="503"}'
        values: 0+50x20
      - series: 'gossip_cdn_requests_total{job="gossip-cdn", instance="b", api="peer", operation="block", status="503"}'
        values: 0+50x20
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GossipCdnRequestsFailing", instance="a"}', value: 1}

  - name: a failing disk and a failing object store fire
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_store_ailing{job="gossip-cdn", instance="a"}', values: 1x10}
      - {series: 'gossip_cdn_store_ailing{job="gossip-cdn", instance="b"}', values: 0x10}
      - {series: 'gossip_cdn_object_store_failing{job="gossip-cdn", instance="a"}', values: 0x10}
      - {series: 'gossip_cdn_object_store_failing{job="gossip-cdn", instance="b"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="GossipCdnStoreFailing", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GossipCdnStoreFailing", instance="a"}', value: 1}
          - {labels: '{alertname="GossipCdnObjectStoreFailing", instance="b"}', value: 1}

  - name: a further disk that stays unusable fires
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_block_disks_unusable{job="gossip-cdn", instance="a"}', values: 1x5}
      - {series: 'gossip_cdn_block_disks_unusable{job="gossip-cdn", instance="b"}', values: 1 1 0 0 0 0}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="GossipCdnDiskOffline", instance="a"}', value: 1}

  - name: a disk that is full fires, but not if the cache and the trash fill it
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_disk_size_bytes{job="gossip-cdn", instance="a"}', values: 100x15}
      - {series: 'gossip_cdn_disk_free_bytes{job="gossip-cdn", instance="a"}', values: 17x15}
      - {series: 'gossip_cdn_disk_reserve_bytes{job="gossip-cdn", instance="a"}', values: 5x15}
      - {series: 'gossip_cdn_disk_headroom_bytes{job="gossip-cdn", instance="a"}', values: 5x15}
      - {series: 'gossip_cdn_disk_cache_bytes{job="gossip-cdn", instance="a"}', values: 0x15}
      - {series: 'gossip_cdn_disk_trash_bytes{job="gossip-cdn", instance="a"}', values: 0x15}
      - {series: 'gossip_cdn_disk_size_bytes{job="gossip-cdn", instance="b"}', values: 100x15}
      - {series: 'gossip_cdn_disk_free_bytes{job="gossip-cdn", instance="b"}', values: 17x15}
      - {series: 'gossip_cdn_disk_reserve_bytes{job="gossip-cdn", instance="b"}', values: 5x15}
      - {series: 'gossip_cdn_disk_headroom_bytes{job="gossip-cdn", instance="b"}', values: 5x15}
      - {series: 'gossip_cdn_disk_cache_bytes{job="gossip-cdn", instance="b"}', values: 2x15}
      - {series: 'gossip_cdn_disk_trash_bytes{job="gossip-cdn", instance="b"}', values: 2x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GossipCdnDiskAlmostFull", instance="a"}', value: 1}

  - name: space that is used up fires, but not if the cache fills it or the node is draining
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_space_bytes{job="gossip-cdn", instance="a"}', values: 100x15}
      - {series: 'gossip_cdn_block_bytes{job="gossip-cdn", instance="a"}', values: 95x15}
      - {series: 'gossip_cdn_cache_bytes{job="gossip-cdn", instance="a"}', values: 0x15}
      - {series: 'gossip_cdn_space_bytes{job="gossip-cdn", instance="b"}', values: 100x15}
      - {series: 'gossip_cdn_block_bytes{job="gossip-cdn", instance="b"}', values: 95x15}
      - {series: 'gossip_cdn_cache_bytes{job="gossip-cdn", instance="b"}', values: 50x15}
      - {series: 'gossip_cdn_space_bytes{job="gossip-cdn", instance="c"}', values: 0x15}
      - {series: 'gossip_cdn_block_bytes{job="gossip-cdn", instance="c"}', values: 95x15}
      - {series: 'gossip_cdn_cache_bytes{job="gossip-cdn", instance="c"}', values: 0x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GossipCdnSpaceAlmostFull", instance="a"}', value: 1}

  - name: damage fires for an hour after it was found, and for as long as it is not repaired
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_blocks_found_damaged_total{job="gossip-cdn", instance="a"}', values: 0 0 1x70}
      - {series: 'gossip_cdn_blocks_found_damaged_total{job="gossip-cdn", instance="b"}', values: 1x72}
      - {series: 'gossip_cdn_blocks_damaged{job="gossip-cdn", instance="b"}', values: 0 0 1x70}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="GossipCdnDamageFound", instance="a"}', value: 1}
          - {labels: '{alertname="GossipCdnDamageFound", instance="b"}', value: 1}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="GossipCdnDamageFound", instance="b"}', value: 1}

  - name: overload fires after five minutes, and a short burst does not
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_overloaded{job="gossip-cdn", instance="a"}', values: 1x6}
      - {series: 'gossip_cdn_overloaded{job="gossip-cdn", instance="b"}', values: 1 1 0 1 1 1 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="GossipCdnOverloaded", instance="a"}', value: 1}

  - name: a certificate fires if it is missing or has six days left, but not with eight
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_certificate_expiry_timestamp_seconds{job="gossip-cdn", instance="a"}', values: 0x30}
      - {series: 'gossip_cdn_certificate_expiry_timestamp_seconds{job="gossip-cdn", instance="b"}', values: 518400x30}
      - {series: 'gossip_cdn_certificate_expiry_timestamp_seconds{job="gossip-cdn", instance="c"}', values: 691200x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="GossipCdnCertificateExpiring", instance="a"}', value: 1}
          - {labels: '{alertname="GossipCdnCertificateExpiring", instance="b"}', value: 1}

  - name: a webhook fires after a quarter of an hour, and at its first dropped event
    interval: 1m
    input_series:
      - {series: 'gossip_cdn_webhook_delay_seconds{job="gossip-cdn", instance="a", webhook="w"}', values: 0+60x16}
      - {series: 'gossip_cdn_webhook_dropped_events{job="gossip-cdn", instance="a", webhook="w"}', values: 0x15 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="GossipCdnEventsDelayed"}', value: 1}
          - {labels: '{alertname="GossipCdnEventsDropped"}', value: 1}

  - name: a backup fires after two days, by the node that knows the latest one
    interval: 5m
    input_series:
      - {series: 'gossip_cdn_last_backup_timestamp_seconds{job="gossip-cdn", instance="a"}', values: 1x620}
      - {series: 'gossip_cdn_last_backup_timestamp_seconds{job="gossip-cdn", instance="b"}', values: 7200x620}
      - {series: 'gossip_cdn_last_backup_timestamp_seconds{job="never", instance="c"}', values: 0x620}
    promql_expr_test:
      - {expr: *firing, eval_time: 50h, exp_samples: []}
      - expr: *firing
        eval_time: 51h
        exp_samples:
          - {labels: '{alertname="GossipCdnBackupOverdue"}', value: 1}
