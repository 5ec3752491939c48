# Three NATS servers, each with a rhio replica as a native sidecar (Kubernetes 1.29 or later). Apply rhio.yaml first.
# For a trial only: NATS has no authentication here, and its data is in an emptyDir.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: nats
spec:
  replicas: 3
  serviceName: nats-headless
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
  template:
    metadata:
      labels: { app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # No probes: a sidecar's readiness counts for the pod, and NATS must not depend on rhio.
        - name: rhio
          image: registry.example.org/rhio:0.7.0
          restartPolicy: Always
          workingDir: /etc/rhio
          args: [-c, /etc/rhio/config.yaml]
          ports:
            - { name: quic, containerPort: 9102, protocol: UDP }
            - { name: rhio-http, containerPort: 3000 }
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: rhio-config, mountPath: /etc/rhio, readOnly: true }
            - { name: rhio-key, mountPath: /etc/rhio-key, readOnly: true }
            - { name: rhio-blobs, mountPath: /var/lib/rhio/blobs }
      containers:
        - name: nats
          image: docker.io/library/nats:2.15.1
          args:
            - --name=$(POD_NAME)
            - --jetstream
            - --store_dir=/data
            - --http_port=8222
            - --cluster_name=nats
            - --cluster=nats://0.0.0.0:6222
            - --routes=nats://nats-0.nats-headless:6222,nats://nats-1.nats-headless:6222,nats://nats-2.nats-headless:6222
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          readinessProbe:
            httpGet: { path: /healthz, port: 8222 }
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
      volumes:
        - { name: data, emptyDir: {} }
        - { name: rhio-config, configMap: { name: rhio } }
        - { name: rhio-key, secret: { secretName: rhio-private-key, defaultMode: 288 } } # 0440
        - { name: rhio-blobs, emptyDir: { sizeLimit: 15Gi } }
---
apiVersion: v1
kind: Service
metadata:
  name: nats
spec:
  selector: { app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
  ports:
    - { name: nats, port: 4222 }
---
apiVersion: v1
kind: Service
metadata:
  name: nats-headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
  ports:
    - { name: cluster, port: 6222 }
