# A federated coordinator with its state on a volume. Set the image and the training options, then: kubectl apply -f THIS_FILE
# It passes the restricted Pod Security level. See docs/scale/clusters.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: skein-coordinator
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
# A Job rather than a Deployment, because the coordinator exits after its last round. A replacement pod resumes the open round.
apiVersion: batch/v1
kind: Job
metadata:
  name: skein-coordinator
spec:
  backoffLimit: 6
  # Two coordinators must not use one state folder.
  podReplacementPolicy: Failed
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget}]
      # Stopped by SIGTERM.
      - action: Ignore
        onExitCodes: {containerName: coordinator, operator: In, values: [75]}
      # Invalid options.
      - action: FailJob
        onExitCodes: {containerName: coordinator, operator: In, values: [2]}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: skein-coordinator
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      # The Service would add SKEIN_COORDINATOR_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1654
        runAsGroup: 1654
        fsGroup: 1654
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: coordinator
          image: registry.example/skein:0.8.0
          command: [skein]
          args:
            - federated
            - server
            - --workload=digits
            - --rounds=20
            - --min-clients=2
            - --listen=0.0.0.0:7443
            - --state=/data/state
            - --run-dir=/data/run
          ports:
            - {name: devices, containerPort: 7443}
          readinessProbe:
            tcpSocket: {port: devices}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {cpu: "2", memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: skein-coordinator}
---
# Devices accept only the coordinator's own certificate, so the load balancer must pass TLS through.
apiVersion: v1
kind: Service
metadata:
  name: skein-coordinator
spec:
  type: LoadBalancer
  selector:
    app.kubernetes.io/name: skein-coordinator
  ports:
    - {name: devices, port: 7443, targetPort: devices}
