apiVersion: apps/v1
kind: Deployment
metadata:
  name: lictor-sync
  namespace: lictor
spec:
  replicas: 2 # one works, and the other waits for its lock
  selector:
    matchLabels:
      app.kubernetes.io/name: lictor-sync
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lictor-sync
    spec:
      serviceAccountName: lictor-sync
      enableServiceLinks: false # a Service called consul or lictor would set variables that we read
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: sync
          image: lictor
          command: [lictor, sync, kubernetes]
          workingDir: /
          args:
            - -k8s-write-namespace=lictor
            - -add-k8s-namespace-suffix
            - -deny-k8s-namespace=kube-system
            - -deny-k8s-namespace=kube-public
            - -node-port-sync-type=ExternalFirst
            # To let a Service share a name that has another owner: -allow-shared-name=NAMESPACE/NAME
            - -critical-after=2m
            - -token-file=/etc/lictor-sync/token
            - -listen=:8080
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
          envFrom:
            - configMapRef:
                name: lictor-sync
          env:
            - name: HOME
              value: /nonexistent
          volumeMounts:
            - name: credentials
              mountPath: /etc/lictor-sync
              readOnly: true
          resources:
            requests:
              cpu: 50m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      volumes:
        - name: credentials
          secret:
            secretName: lictor-sync
            defaultMode: 0440
