# Values for the official NATS chart, installed as release "nats": a rhio replica in each pod. Apply rhio.yaml first.
config:
  cluster: { enabled: true, replicas: 3 }
  jetstream: { enabled: true }
container:
  merge:
    securityContext:
      allowPrivilegeEscalation: false
      capabilities: { drop: [ALL] }
reloader:
  merge:
    securityContext:
      allowPrivilegeEscalation: false
      capabilities: { drop: [ALL] }
podTemplate:
  merge:
    spec:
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
  # A merge would replace the chart's own volumes.
  patch:
    - op: add
      path: /spec/volumes/-
      value: { name: rhio-config, configMap: { name: rhio } }
    - op: add
      path: /spec/volumes/-
      value: { name: rhio-key, secret: { secretName: rhio-private-key, defaultMode: 288 } } # 0440
    - op: add
      path: /spec/volumes/-
      value: { name: rhio-blobs, emptyDir: { sizeLimit: 15Gi } }
