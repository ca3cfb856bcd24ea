# Trains a model every night: it resumes an unfinished run, and otherwise trains on the files that it finds on the volume.
# Set the image and the training options, then: kubectl apply -f THIS_FILE
# It passes the restricted Pod Security level. See docs/operate/nightly.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: skein-nightly
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: skein-nightly
spec:
  schedule: "0 2 * * *"
  timeZone: Etc/UTC
  # Two jobs must not use one run directory.
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      # At the deadline, the pod gets SIGTERM and saves. The next night's Job finishes that run.
      activeDeadlineSeconds: 21600
      backoffLimit: 3
      podReplacementPolicy: Failed
      podFailurePolicy:
        rules:
          - action: Ignore
            onPodConditions: [{type: DisruptionTarget}]
          # Saved after SIGTERM.
          - action: Ignore
            onExitCodes: {containerName: skein, operator: In, values: [75]}
          # Invalid options or data.
          - action: FailJob
            onExitCodes: {containerName: skein, operator: In, values: [2]}
      template:
        metadata:
          labels:
            app.kubernetes.io/name: skein-nightly
        spec:
          restartPolicy: Never
          # It must exceed --grace, 30 s by default.
          terminationGracePeriodSeconds: 40
          automountServiceAccountToken: false
          # A Service named skein-something would add SKEIN_ variables.
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 1654
            runAsGroup: 1654
            fsGroup: 1654
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: skein
              image: registry.example/skein:0.8.0
              command: [skein]
              args: [train, /data/sales, --target=price, --model=trees, --run-dir=/data/run, --resume, --checkpoint-interval=10m]
              resources:
                requests: {cpu: "4", memory: 8Gi}
                limits: {cpu: "4", memory: 8Gi}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: data, mountPath: /data}
          volumes:
            - name: data
              persistentVolumeClaim: {claimName: skein-nightly}
