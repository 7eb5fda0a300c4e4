# A pod with the tool and the volume of a stopped node, for `lovebird rescue`. For the third node:
#   sed s/seats-0/seats-2/ maintenance.yaml | kubectl apply --filename -
apiVersion: v1
kind: Pod
metadata: { name: seats-maintenance }
spec:
  terminationGracePeriodSeconds: 1
  securityContext: { runAsNonRoot: true, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch }
  containers:
    - name: tool
      image: seats
      imagePullPolicy: IfNotPresent
      command: ["sleep", "infinity"]
      volumeMounts: [{ name: data, mountPath: /data }]
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data-seats-0 } }]
