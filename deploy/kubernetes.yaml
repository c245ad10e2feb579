# Three members. Programs in the namespace connect to quorate:2379. deploy/Dockerfile says how to build the image; name it
# below. docs/kubernetes.md says how to start the cluster for the first time, and how to scale, repair and secure it.
#
# scripts/manifest makes this file from deploy/helm.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "quorate"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: "quorate"}
---
# A pod reads these settings when it starts. A change of the first ones restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: "quorate"
data:
  QUORATE_CLUSTER: quorate-0=quorate-0.quorate-members:2380,quorate-1=quorate-1.quorate-members:2380,quorate-2=quorate-2.quorate-members:2380
  # Pods that have lost their volumes must not begin an empty cluster.
  QUORATE_CLUSTER_STATE: existing
  QUORATE_DATA_DIR: /var/lib/quorate/data
  QUORATE_LOG_FORMAT: "json"
  QUORATE_METRICS_LISTEN: "0.0.0.0:2381"
---
apiVersion: v1
kind: Service
metadata:
  name: "quorate"
spec:
  selector: {app: "quorate"}
  ports:
    - {name: client, port: 2379}
---
# The members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: "quorate"}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "quorate"
spec:
  serviceName: quorate-members
  replicas: 3
  # One member alone never becomes ready, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: "quorate"}
  template:
    metadata:
      labels: {app: "quorate"}
      annotations:
        checksum/settings: 9ff478973e25399c
        prometheus.io/port: "2381"
        prometheus.io/scrape: "true"
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 379
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - podAffinityTerm:
                labelSelector:
                  matchLabels:
                    app: quorate
                topologyKey: kubernetes.io/hostname
              weight: 100
      containers:
        - name: quorate
          image: "quorate"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: QUORATE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          envFrom:
            - configMapRef: {name: "quorate"}
            # Exists only for a first start by hand, and for a forced cluster. Its values win.
            - configMapRef: {name: quorate-once, optional: true}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # An empty member answers only once it has entered its cluster. It may wait a day for that.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 43200
          # /livez needs no quorum. Otherwise the loss of one would restart the remaining members.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            # `quorate snapshot verify` unpacks there.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
