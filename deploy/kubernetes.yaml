# Three members. Programs in the namespace connect to quorate:2379. deploy/Dockerfile says how to build the image, and
# docs/install.md how to start the cluster for the first time, and how to scale, repair and secure it.
#
# The settings are not in the pod template, because a change of the template restarts all pods. A pod reads them when it
# starts.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
data:
  QUORATE_CLUSTER: quorate-0=quorate-0.quorate-members:2380,quorate-1=quorate-1.quorate-members:2380,quorate-2=quorate-2.quorate-members:2380
  # Pods that have lost their volumes must not begin an empty cluster.
  QUORATE_CLUSTER_STATE: existing
  QUORATE_DATA_DIR: /var/lib/quorate/data
  QUORATE_LOG_FORMAT: json
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  selector: {app: quorate}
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
  selector: {app: quorate}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-members
  replicas: 3
  # One member alone never becomes ready, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "2379"}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: quorate}
      containers:
        - name: quorate
          image: quorate # Push the image to your own registry, and name it here.
          imagePullPolicy: IfNotPresent
          env:
            - name: QUORATE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          envFrom:
            - configMapRef: {name: quorate}
            # Exists only for the first start and for a forced cluster. Its values win.
            - configMapRef: {name: quorate-once, optional: true}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          # An empty member answers only once it has entered its cluster. It may wait a day for that.
          startupProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 2
            failureThreshold: 43200
          # /livez needs no quorum. Otherwise the loss of one would restart the remaining members.
          livenessProbe:
            httpGet: {path: /livez, port: client}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
