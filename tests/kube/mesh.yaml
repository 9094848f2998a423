# Stock programs with one annotation each, for mesh.py. The image has nginx, Redis, etcd and containers/probe.py.
apiVersion: v1
kind: ConfigMap
metadata: {name: nginx}
data:
  nginx.conf: |
    events {}
    http { server { location / { proxy_pass http://api; } } }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx}
spec:
  selector: {matchLabels: {app: nginx}}
  template:
    metadata: {labels: {app: nginx}, annotations: {lictor.mesh: http}}
    spec:
      containers:
        - name: nginx
          image: local/stock:1
          command: [nginx, -c, /config/nginx.conf, -g, "daemon off;"]
          ports: [{containerPort: 80}]
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2}
          volumeMounts: [{name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: nginx}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  replicas: 2
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}, annotations: {lictor.mesh: http}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      containers:
        - name: api
          image: local/stock:1
          command: [timeout, 1h, python3, /probe/probe.py, serve, '[["0.0.0.0", 8000, "http"], ["0.0.0.0", 9100, "tcp"], ["127.0.0.1", 9200, "tcp"]]']
          ports: [{name: http, containerPort: 8000}]
          readinessProbe: {httpGet: {port: http}, periodSeconds: 2, timeoutSeconds: 5}
          livenessProbe: {tcpSocket: {port: 9100}, initialDelaySeconds: 20, timeoutSeconds: 5}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: envoy}
spec:
  selector: {matchLabels: {app: envoy}}
  template:
    metadata: {labels: {app: envoy}, annotations: {lictor.mesh: http2}}
    spec:
      containers:
        - name: envoy
          image: local/stock:1
          command: [timeout, 1h, python3, /probe/probe.py, serve, '[["0.0.0.0", 8000, "http2"], ["0.0.0.0", 9100, "tcp"]]']
          ports: [{containerPort: 8000}]
          readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 2}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}, annotations: {lictor.mesh: tcp}}
    spec:
      containers:
        - name: redis
          image: local/stock:1
          command: [redis-server, --protected-mode, "no", --save, ""]
          ports: [{containerPort: 6379}]
          readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 2}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: 3
  serviceName: etcd
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd}, annotations: {lictor.mesh: tcp}}
    spec:
      containers:
        - name: etcd
          image: local/stock:1
          env:
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: DOMAIN, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: AT, value: "etcd.$(DOMAIN).svc.cluster.local"}
          command:
            - etcd
            - --name=$(NAME)
            - --data-dir=/tmp/etcd
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(NAME).$(AT):2379
            - --initial-advertise-peer-urls=http://$(NAME).$(AT):2380
            - --initial-cluster=etcd-0=http://etcd-0.$(AT):2380,etcd-1=http://etcd-1.$(AT):2380,etcd-2=http://etcd-2.$(AT):2380
          ports: [{containerPort: 2379}, {containerPort: 2380}]
          readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 3, timeoutSeconds: 5}
---
apiVersion: v1
kind: Pod
metadata: {name: client, annotations: {lictor.mesh: tcp}}
spec:
  containers: [{name: client, image: "local/stock:1", command: [timeout, 1h, sleep, 1h]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: job}
spec:
  template:
    metadata: {annotations: {lictor.mesh: tcp}}
    spec:
      restartPolicy: Never
      containers:
        - name: job
          image: local/stock:1
          command: [sh, -c, "for _ in $(seq 200); do redis-cli -h redis set job done | grep OK && exit; sleep 1; done; false"]
---
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Service, metadata: {name: nginx}, spec: {selector: {app: nginx}, ports: [{port: 80}]}}
  - {apiVersion: v1, kind: Service, metadata: {name: redis}, spec: {selector: {app: redis}, ports: [{port: 6379}]}}
  - apiVersion: v1
    kind: Service
    metadata: {name: api}
    spec: {selector: {app: api}, ports: [{name: a, port: 80, targetPort: http}, {name: b, port: 91, targetPort: 9100}]}
  - apiVersion: v1
    kind: Service
    metadata: {name: envoy}
    spec: {selector: {app: envoy}, ports: [{name: a, port: 80, targetPort: 8000}, {name: b, port: 91, targetPort: 9100}]}
  - apiVersion: v1
    kind: Service
    metadata: {name: etcd}
    spec: {selector: {app: etcd}, clusterIP: None, publishNotReadyAddresses: true, ports: [{port: 2379}]}
