# A cluster of three managers on Kubernetes. Push the image to a registry of yours, name it below,
# and apply this file (docs/operate/install.md):
#
#   kubectl apply -f kubernetes.yaml
#   kubectl exec seaworthy-0 -- seaworthy api-key admin --data-dir /var/lib/seaworthy/manager
#
# Requests need an API key: the second command prints the first one. Workers do not run here: they
# start processes on machines, as kubelet does.

# Gives each manager a name, such as seaworthy-0.seaworthy.
apiVersion: v1
kind: Service
metadata:
  name: seaworthy
  labels: {app: seaworthy}
spec:
  clusterIP: None
  # Managers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: seaworthy}
  ports:
    - {name: http, port: 8001}
    - {name: peer, port: 8101}
    - {name: kafka, port: 9092}
---
# For clients: SEAWORTHY_ENDPOINTS=http://seaworthy-client:8001, from other namespaces
# http://seaworthy-client.NAMESPACE:8001. Only managers that are ready.
# Kafka clients: bootstrap.servers=seaworthy-client.NAMESPACE:9092.
apiVersion: v1
kind: Service
metadata:
  name: seaworthy-client
  labels: {app: seaworthy}
spec:
  selector: {app: seaworthy}
  ports:
    - {name: http, port: 8001}
    - {name: kafka, port: 9092}
---
# A drain of Kubernetes nodes stops one manager at a time, so a majority keeps running.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seaworthy
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: seaworthy}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seaworthy
  labels: {app: seaworthy}
spec:
  serviceName: seaworthy
  # More managers join with a token. Change neither this number nor the list of members.
  replicas: 3
  # One manager alone is never ready, so they must start together. Updates go one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: seaworthy}
  template:
    metadata:
      labels: {app: seaworthy}
    spec:
      # Time to transfer leadership and to finish requests, seconds.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      # One manager per machine. With fewer than three machines, use `preferred...` instead.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: seaworthy}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: manager
          image: seaworthy:latest
          args:
            - server
            - --member=seaworthy-0=seaworthy-0.seaworthy:8101/seaworthy-0.seaworthy:8001
            - --member=seaworthy-1=seaworthy-1.seaworthy:8101/seaworthy-1.seaworthy:8001
            - --member=seaworthy-2=seaworthy-2.seaworthy:8101/seaworthy-2.seaworthy:8001
          env:
            - name: SEAWORTHY_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # Requests for names with a dot are refused unless they are listed here.
            - name: SEAWORTHY_LISTEN__HOSTS
              value: "seaworthy-client.$(NAMESPACE),seaworthy-client.$(NAMESPACE).svc,\
                seaworthy-client.$(NAMESPACE).svc.cluster.local"
            - name: SEAWORTHY_LISTEN__KAFKA
              value: "0.0.0.0:9092"
            - name: SEAWORTHY_LISTEN__ADVERTISE_KAFKA
              value: "$(SEAWORTHY_NAME).seaworthy.$(NAMESPACE).svc:9092"
          ports:
            - {name: http, containerPort: 8001}
            - {name: peer, containerPort: 8101}
            - {name: kafka, containerPort: 9092}
          # Reading a long log takes time.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 2
            failureThreshold: 300
          # Fails only if the process must be restarted.
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            timeoutSeconds: 5
          # Knows a leader and has caught up.
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/seaworthy}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
