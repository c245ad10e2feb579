# Three members. Programs in the namespace connect to quorate:2379. deploy/Dockerfile says how to build the image; name it
# below. The pods wait for the Secrets quorate-tls and quorate-root. docs/operate/kubernetes.md says how to make them, how to
# start the cluster for the first time, and how to scale and repair it.
#
# Do not apply this file to a cluster without TLS. Render the chart with openAccess=true for that one.
#
# scripts/manifest makes this file from deploy/helm.
---
# A rollout waits only for pods with higher numbers, and ignores the disruption budget. This policy makes it wait for all.
# It never refuses a person, a drain or the kubelet the deletion of a pod.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: quorate.default.rollout
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
    helm.sh/resource-policy: keep
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    objectSelector:
      matchLabels: {app: "quorate"}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [UPDATE], resourceNames: ["quorate"]}
  matchConditions:
    # A rendered chart may be applied in any namespace. A StatefulSet of 0.4.0 has no annotation.
    - name: guarded
      expression: >-
        has(params.metadata.annotations) && 'quorate/rollout-guard' in params.metadata.annotations
        ? params.metadata.annotations['quorate/rollout-guard'] == 'quorate.default.rollout'
        : request.namespace == 'default'
  variables:
    - {name: old, expression: dyn(oldObject)}
    - {name: new, expression: dyn(object)}
    - {name: ready, expression: "has(params.status.readyReplicas) ? params.status.readyReplicas : 0"}
    - name: stopsMember
      expression: >-
        request.operation == 'DELETE'
        && request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
        && request.name.matches('^quorate-[0-9]+$')
        && params.spec.replicas > 0 && !has(params.metadata.deletionTimestamp) && !has(variables.old.metadata.deletionTimestamp)
        && has(variables.old.status.conditions) && variables.old.status.conditions.exists(it, it.type == 'Ready' && it.status == 'True')
  validations:
    - expression: "!variables.stopsMember || variables.ready >= params.spec.replicas"
      message: the rollout waits until all members are ready. If a sick pod needs this update, delete that pod
    - expression: "!variables.stopsMember || int(request.name.substring(8)) < params.spec.replicas"
      message: this member still votes; run `quorate member remove` for it, or raise replicas again
    - expression: >-
        request.operation != 'UPDATE' || variables.new.spec.replicas == 0
        || variables.new.spec.replicas >= variables.old.spec.replicas || variables.new.spec.replicas >= variables.ready
      message: a member above these replicas still votes; first run `quorate member remove` for the pods with the highest numbers
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: quorate.default.rollout
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
    helm.sh/resource-policy: keep
spec:
  policyName: quorate.default.rollout
  paramRef: {name: "quorate", parameterNotFoundAction: Allow}
  validationActions: [Deny]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: "quorate"}
---
# A pod reads these settings when it starts. A change restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-cluster
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
data:
  QUORATE_CLUSTER: quorate-0=quorate-0.quorate-members:2380,quorate-1=quorate-1.quorate-members:2380,quorate-2=quorate-2.quorate-members:2380
  # Pods that have lost their volumes must not begin an empty cluster.
  QUORATE_CLUSTER_STATE: existing
---
apiVersion: v1
kind: Service
metadata:
  name: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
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
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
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
  labels:
    app: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
  annotations: {quorate/rollout-guard: "quorate.default.rollout"}
spec:
  serviceName: quorate-members
  replicas: 3
  # One member alone never becomes ready, so they must start together.
  podManagementPolicy: Parallel
  # With this, the controller looks again soon after a pod has become ready. Its back-off after refusals lasts up to 17 minutes.
  minReadySeconds: 1
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {partition: 0}
  selector:
    matchLabels: {app: "quorate"}
  template:
    metadata:
      labels:
        app: quorate
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/name: quorate
      annotations:
        prometheus.io/port: "2381"
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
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
            # For commands in the pod.
            - {name: QUORATE_ENDPOINTS, value: "$(QUORATE_NAME).quorate-members:2379"}
            - {name: QUORATE_CA, value: /run/secrets/quorate/tls/ca.crt}
            - {name: QUORATE_USER, value: root}
            - {name: QUORATE_PASSWORD_FILE, value: /run/secrets/quorate/root-password/password}
            # Each pod keeps the settings with which it was created. So a bad one stops only the first pod of a rollout.
            - {name: QUORATE_DATA_DIR, value: "/var/lib/quorate/data"}
            - {name: QUORATE_LOG_FORMAT, value: "json"}
            - {name: QUORATE_MEMORY_BYTES, value: "256MiB"}
            - {name: QUORATE_METRICS_LISTEN, value: "0.0.0.0:2381"}
            - {name: QUORATE_ROOT_PASSWORD_FILE, value: "/run/secrets/quorate/root-password/password"}
            - {name: QUORATE_TLS_DIR, value: "/run/secrets/quorate/tls"}
          envFrom:
            - configMapRef: {name: quorate-cluster}
            # Exists only for a first start by hand, and for repairs. It wins over the other maps.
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
            - {name: root-password, mountPath: /run/secrets/quorate/root-password, readOnly: true}
            - {name: tls, mountPath: /run/secrets/quorate/tls, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: root-password, secret: {secretName: "quorate-root", defaultMode: 288}} # 0440
        - {name: tls, secret: {secretName: "quorate-tls", defaultMode: 288}} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
