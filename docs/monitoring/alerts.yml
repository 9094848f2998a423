# Prometheus alert rules for Lictor. They assume one scrape job for each datacenter.
groups:
  - name: lictor-doctor
    # One alert for each code. The three minutes bridge a change of leader, and are added to `for`.
    rules:
      - alert: LictorDoctorError
        expr: max by (job, group, code) (max_over_time(lictor_doctor_findings{severity="error"}[3m])) > 0
        for: 8m
        labels: {severity: critical}
        annotations:
          summary: "The doctor finds the error {{ $labels.code }} in {{ $labels.job }}"
          runbook: "Run lictor doctor, which names the subject and the fix."
      - alert: LictorDoctorWarning
        expr: max by (job, group, code) (max_over_time(lictor_doctor_findings{severity="warning"}[3m])) > 0
        for: 18m
        labels: {severity: warning}
        annotations:
          summary: "The doctor warns of {{ $labels.code }} in {{ $labels.job }}"
          runbook: "Run lictor doctor, which names the subject and the fix."
      - alert: LictorDoctorFailing
        expr: increase(lictor_doctor_runs_total{outcome="failed"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to run the doctor, so its findings are outdated"
          runbook: "Look for 'failed to run the doctor' in that agent's log."
  - name: lictor-backups
    rules:
      - alert: LictorBackupFailing
        expr: sum by (job) (increase(lictor_snapshot_failures_total[10m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The scheduled snapshots of {{ $labels.job }} fail"
          runbook: "Look for 'scheduled snapshot failed' in the leader's log. Check the directory and its free space."
      - alert: LictorBackupOverdue
        # The timestamp is 0 if no snapshot has ever succeeded.
        expr: time() - max by (job) (lictor_snapshot_last_success_timestamp_seconds) > 2 * max by (job) (lictor_snapshot_interval_seconds) + 60
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no recent backup"
          runbook: "Run lictor snapshot save. Then read the leader's log, and check that every server has the snapshot_agent block."
  - name: lictor-servers
    rules:
      - alert: LictorNoLeader
        expr: max by (job) (lictor_raft_is_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader, so writes fail"
      - alert: LictorServersDown
        # A failed scrape ends a series, so LictorNoLeader is silent when no server is left.
        expr: max by (job) (max_over_time(lictor_raft_is_leader[1d])) unless max by (job) (lictor_raft_is_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server of {{ $labels.job }} can be scraped"
      - alert: LictorNoServerScraped
        # For an outage that is older than a day, or than Prometheus's own data.
        expr: absent_over_time(lictor_raft_is_leader[1d]) and on () up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No server has been scraped for a day: all are down, or the scrape lacks its token"
      - alert: LictorServerUnhealthy
        expr: lictor_autopilot_healthy == 0 and on (job, instance) lictor_raft_is_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server of {{ $labels.job }} is down, lags or has a full disk; run lictor doctor"
      - alert: LictorNoFailureTolerance
        expr: lictor_autopilot_failure_tolerance == 0 and on (job, instance) lictor_raft_is_leader == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} loses its quorum if one more server fails"
      - alert: LictorStorageDamaged
        expr: lictor_raft_recovering == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged log and does not vote"
      - alert: LictorStateNearQuota
        expr: sum by (job, instance) (lictor_registry_state_bytes) / on (job, instance) (lictor_registry_state_quota_bytes > 0) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.job }} has reached 80% of its quota; run lictor operator quota"
      - alert: LictorQuotaRefusesWrites
        expr: sum by (job) (increase(lictor_registry_quota_refusals_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses writes that grow its state; run lictor operator quota"
      - alert: LictorLeaderFlapping
        expr: sum by (job) (increase(lictor_raft_leadership_changes_total{change="gained"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps electing leaders; check CPU and network"
      - alert: LictorServerOverloaded
        expr: rate(lictor_raft_late_ticks_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of CPU"
      - alert: LictorSlowDisk
        expr: histogram_quantile(0.99, rate(lictor_raft_write_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Log writes on {{ $labels.instance }} take more than 100 ms"
  - name: lictor-agents
    rules:
      - alert: LictorCredentialExpiring
        # What renews itself does so before its warning period begins.
        expr: lictor_agent_credential_lifetime_seconds < lictor_agent_credential_warning_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.credential }} of {{ $labels.instance }} expires soon"
          runbook: "Replace the file or the token. If it should renew itself, that agent's log says why it does not."
      - alert: LictorCredentialAlmostExpired
        expr: lictor_agent_credential_lifetime_seconds < lictor_agent_credential_warning_seconds / 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.credential }} of {{ $labels.instance }} is about to expire, or has expired"
          runbook: "Replace the file or the token. If it should renew itself, that agent's log says why it does not."
      - alert: LictorDiskFilling
        expr: predict_linear(lictor_agent_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: "Find what grows on the disk of its data_dir, or enlarge the disk."
      - alert: LictorDiskAlmostFull
        expr: lictor_agent_disk_free_bytes < 256 * 1024 * 1024
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has less than 256 MiB free"
          runbook: "Free space on the disk of its data_dir. Delete nothing in that directory."
      - alert: LictorMembersFlapping
        expr: increase(lictor_membership_flaps_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees members fail and return; check UDP on the gossip port"
      - alert: LictorDNSFailing
        expr: rate(lictor_dns_replies_total{rcode="SERVFAIL"}[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} answers DNS queries with SERVFAIL"
      - alert: LictorHTTPFailing
        expr: sum by (job, instance) (rate(lictor_http_answers_total{status="5xx"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} answers HTTP requests with 5xx"
  - name: lictor-mesh
    rules:
      - alert: LictorRootExpiring
        expr: lictor_connect_root_lifetime_seconds < 30 * 86400 and on (job, instance) lictor_raft_is_leader == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The mesh's root certificate in {{ $labels.job }} expires within 30 days"
      - alert: LictorIntermediateExpiring
        # It is renewed at half of its lifetime: lower this if IntermediateCertTTL is below 60 days.
        expr: min by (job) (lictor_connect_intermediate_lifetime_seconds) < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The intermediate certificate of {{ $labels.job }} expires within 30 days"
      - alert: LictorLeafNotRenewed
        expr: lictor_proxy_certificate_expiry_timestamp_seconds - time() < 300
        labels: {severity: critical}
        annotations:
          summary: "The certificate of the proxy {{ $labels.instance }} is about to expire"
      - alert: LictorAgentLeafNotRenewed
        # Envoy gets its leaf from the agent. The shortest leaf is renewed with six minutes left.
        expr: lictor_connect_leaf_lifetime_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "A leaf certificate that {{ $labels.instance }} serves is about to expire; run lictor doctor"
      - alert: LictorProxyRejectsConfiguration
        expr: lictor_xds_rejecting_streams > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "An Envoy of {{ $labels.instance }} rejects its configuration; run lictor connect proxy-status there"
      - alert: LictorUpstreamWithoutEndpoints
        expr: lictor_proxy_endpoints == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The proxy {{ $labels.instance }} has no healthy instance of {{ $labels.peer }}"
      - alert: LictorUpstreamFailing
        # The agents export these series for both kinds of proxy. `peer` is for existing routes and silences.
        expr: >-
          label_replace(
            sum by (destination) (rate(lictor_mesh_route_failures_total[5m]))
            / sum by (destination) (rate(lictor_mesh_route_requests_total[5m])) > 0.05,
            "peer", "$1", "destination", "(.*)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 5 % of the requests to {{ $labels.destination }} fail"
  - name: lictor-datacenters
    rules:
      - alert: LictorDatacenterFailed
        expr: max by (job, remote_datacenter) (lictor_membership_wan_servers{status="alive"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} sees no live server of {{ $labels.remote_datacenter }}"
      - alert: LictorReplicationFailing
        # A new leader is "starting" first, which must not restart the timer.
        expr: max by (job, stream) (lictor_replication_state{state=~"failing|starting"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The stream {{ $labels.stream }} does not replicate to {{ $labels.job }}; run lictor doctor"
      - alert: LictorReplicationHalted
        expr: max by (job) (lictor_replication_state{state="halted"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The primary of {{ $labels.job }} has lost its data or was replaced; run lictor doctor"
      - alert: LictorReplicationFlapping
        expr: sum by (job, stream) (increase(lictor_replication_failures_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The stream {{ $labels.stream }} to {{ $labels.job }} keeps failing and resuming; check the WAN"
      - alert: LictorDatacenterNotFederated
        expr: max by (job) (lictor_replication_state{state="not-federated"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} does not follow its primary; run lictor operator federation join"
