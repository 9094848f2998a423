# The manual as a site: `make docs-site`. A new page in docs/ needs one line in `nav`.
site_name: Lictor
site_description: A Consul-compatible service registry, configuration store and service mesh
site_dir: build/site
strict: true
hooks: [tests/docgen/site.py]
watch: [CHANGES.md, CONTRIBUTING.md, SECURITY.md, tests/README.md]
plugins:
  - search: {separator: '[\s,=/?()\-]+'}  # also finds the parts of a URL
extra_css: [site.css]
not_in_nav: |
  # decisions/index.md lists them
  /decisions/0*.md
  # reference/cli.md lists them
  /reference/cli/*.md

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # the theme would load them from another host
  features: [navigation.tabs, navigation.sections, navigation.footer, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: blue grey}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: blue grey}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc: {permalink: true, toc_depth: 3}

nav:
  - Start:
      - index.md
      - guides/install.md
      - guides/concepts.md
      - known-limits.md
      - Tutorials:
          - tutorials/discovery.md
          - tutorials/mesh.md
          - tutorials/production.md
          - tutorials/init.md
  - Guides:
      - Services:
          - guides/services.md
          - guides/maintenance.md
          - guides/run.md
          - guides/docker.md
          - guides/dns.md
          - guides/queries.md
          - guides/kubernetes-sync.md
      - Configuration:
          - guides/kv.md
          - guides/blocking-queries.md
          - guides/locks.md
          - guides/history.md
          - guides/plan-apply.md
      - Mesh:
          - guides/connect.md
          - guides/envoy.md
          - guides/intentions.md
          - guides/traffic.md
          - guides/rollout.md
          - guides/gateways.md
          - guides/transparent-proxy.md
          - guides/tap.md
      - Secure:
          - guides/acl.md
          - guides/tls.md
          - guides/rotation.md
      - Operate:
          - guides/production.md
          - guides/kubernetes.md
          - guides/automation.md
          - guides/hosts.md
          - guides/observability.md
          - guides/snapshots.md
          - guides/upgrading.md
          - guides/datacenters.md
          - guides/outages.md
          - guides/troubleshooting.md
      - From Consul:
          - guides/containers.md
          - guides/programs.md
          - guides/nomad.md
          - guides/from-consul.md
          - guides/migrating.md
          - guides/snapshot-import.md
      - Python:
          - guides/python.md
          - guides/python-mesh.md
          - guides/python-testing.md
  - Reference:
      - reference/cli.md
      - reference/configuration.md
      - reference/metrics.md
      - reference/limits.md
      - Services:
          - reference/services.md
          - reference/checks.md
          - reference/registration.md
          - reference/run.md
          - reference/docker.md
          - reference/pods.md
          - reference/dns.md
          - reference/dns-resolvers.md
          - reference/kubernetes.md
      - Configuration:
          - reference/reads.md
          - reference/locks.md
          - reference/history.md
          - reference/audit-log.md
          - reference/plan-apply.md
      - Mesh:
          - reference/data-planes.md
          - reference/proxy.md
          - reference/node-proxy.md
          - reference/replace-proxy.md
          - reference/sidecar-listeners.md
          - reference/envoy.md
          - reference/envoy-settings.md
          - reference/envoy-versions.md
          - reference/intentions.md
          - reference/request-validation.md
          - reference/routing.md
          - reference/rollout.md
          - reference/gateways.md
          - reference/gateway-filters.md
          - reference/transparent-proxy.md
          - reference/traffic-figures.md
          - reference/tap.md
          - reference/tracing.md
      - Secure:
          - reference/acl-rules.md
          - reference/tokens.md
          - reference/acl-enforcement.md
          - reference/acl-login.md
          - reference/mesh-ca.md
          - reference/vault.md
          - reference/rotation.md
      - Operate:
          - reference/installation.md
          - reference/systemd.md
          - reference/init.md
          - reference/helm.md
          - reference/hosts.md
          - reference/clusters.md
          - reference/membership.md
          - reference/datacenters.md
          - reference/datacenter-join.md
          - reference/resources.md
          - reference/quota.md
          - reference/rate-limits.md
          - reference/snapshots.md
          - reference/storage.md
          - reference/alerts.md
          - reference/ui.md
          - reference/doctor.md
      - From Consul:
          - reference/consul-features.md
          - reference/deviations.md
          - reference/migration.md
          - reference/snapshot-import.md
      - Python:
          - reference/python-reference.md
          - reference/python-client.md
          - reference/python-recipes.md
          - reference/python-mesh.md
      - Releases:
          - CHANGES.md
          - reference/formats.md
      - HTTP API:
          - Overview: reference/http-api.md
          - reference/errors.md
          - reference/http/kv.md
          - reference/http/session.md
          - reference/http/health.md
          - reference/http/catalog.md
          - reference/http/txn.md
          - reference/http/coordinate.md
          - reference/http/agent.md
          - reference/http/query.md
          - reference/http/event.md
          - reference/http/acl.md
          - reference/http/login.md
          - reference/http/config.md
          - reference/http/intentions.md
          - reference/http/connect.md
          - reference/http/proxies.md
          - reference/http/status.md
          - reference/http/operator.md
          - reference/http/snapshot.md
          - reference/http/hosts.md
          - reference/http/federation.md
          - reference/http/migration.md
          - reference/http/history.md
          - reference/http/diagnostics.md
          - reference/http/internal.md
      - Config entries:
          - reference/config-entries.md
          - reference/config-entries/api-gateway.md
          - reference/config-entries/exported-services.md
          - reference/config-entries/file-system-certificate.md
          - reference/config-entries/http-route.md
          - reference/config-entries/ingress-gateway.md
          - reference/config-entries/inline-certificate.md
          - reference/config-entries/jwt-provider.md
          - reference/config-entries/mesh.md
          - reference/config-entries/proxy-defaults.md
          - reference/config-entries/service-defaults.md
          - reference/config-entries/service-intentions.md
          - reference/config-entries/service-resolver.md
          - reference/config-entries/service-router.md
          - reference/config-entries/service-splitter.md
          - reference/config-entries/tcp-route.md
          - reference/config-entries/terminating-gateway.md
          - reference/envoy-extensions.md
  - Design:
      - design/architecture.md
      - design/caches.md
      - design/proxy-design.md
      - design/raft.md
      - design/dns.md
      - design/history.md
      - design/security.md
      - design/bench.md
      - design/bench-sidecars.md
      - design/measurements.md
      - design/raft-faults.md
      - decisions/index.md
      - Project:
          - CONTRIBUTING.md
          - tests/README.md
          - design/releasing.md
          - SECURITY.md
