# The pods seats-0, seats-1, seats-2 and so on are the nodes 1, 2, 3 and so on. Clients call https://seats:8001.
#   lovebird certificates --cluster seats --nodes 1,2,3,4,5 --clients app --operators admin --out certs \
#     --hosts 'seats,seats.default.svc.cluster.local,*.seats-nodes.default.svc.cluster.local'
#   kubectl create secret generic seats-tls $(printf ' --from-file=%s' certs/ca.pem certs/node-*)
#   kubectl apply --filename statefulset.yaml
# After a lost volume, follow docs/kubernetes.md: a rollout at that moment can take the majority down.
# In another namespace, replace `default` here and below. After you renew the secret, run `kubectl rollout restart statefulset seats`.
apiVersion: v1
kind: Service
metadata: { name: seats-nodes }
spec:
  clusterIP: None
  # A node becomes ready only after the others have found it.
  publishNotReadyAddresses: true
  selector: { app: seats }
  ports: [{ name: raft, port: 7001 }]
---
apiVersion: v1
kind: Service
metadata: { name: seats }
spec:
  selector: { app: seats }
  ports: [{ name: https, port: 8001 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: seats }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: seats } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: seats }
spec:
  serviceName: seats-nodes
  # Before you lower this, run `lovebird remove` for each node that goes. Afterwards, delete its volume claim.
  replicas: 3
  # No node is ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: seats } }
  template:
    metadata: { labels: { app: seats } }
    spec:
      terminationGracePeriodSeconds: 30
      enableServiceLinks: false
      securityContext: { runAsNonRoot: true, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: seats } }
      containers:
        - name: seats
          image: seats
          imagePullPolicy: IfNotPresent
          env:
            - { name: LOVEBIRD_DNS, value: "seats-nodes.default.svc.cluster.local" }
            - { name: LOVEBIRD_DATA, value: "/data/node" }
            - { name: LOVEBIRD_RAFT, value: "0.0.0.0:7001" }
            - { name: LOVEBIRD_HTTP, value: "0.0.0.0:8001" }
            - { name: LOVEBIRD_TLS_CA, value: "/certs/ca.pem" }
            - { name: LOVEBIRD_TLS_CERT, value: "/certs/node-{id}.pem" }
            - { name: LOVEBIRD_TLS_KEY, value: "/certs/node-{id}.key" }
          ports: [{ name: raft, containerPort: 7001 }, { name: https, containerPort: 8001 }]
          # There is no liveness probe: a node that fails ends its process, and one with a large state may take long to start.
          readinessProbe: { httpGet: { path: /ready, port: 8001 }, periodSeconds: 2 }
          volumeMounts: [{ name: data, mountPath: /data }, { name: certs, mountPath: /certs, readOnly: true }]
      volumes: [{ name: certs, secret: { secretName: seats-tls } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
