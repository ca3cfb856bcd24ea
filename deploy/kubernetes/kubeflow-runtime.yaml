# A Kubeflow Trainer runtime that starts one skein launch in each pod, and resumes from a bucket after a pod is replaced.
# Set the image and the bucket, and create two Secrets in each namespace that uses it:
#   kubectl create secret generic s3 --from-env-file=s3.env
#   openssl rand -hex 32 | kubectl create secret generic skein-job --from-file=secret=/dev/stdin
# A TrainJob names its image and its program:
#   spec:
#     runtimeRef: {name: skein}
#     trainer: {image: registry.example/train, args: [dotnet, Train.dll], numNodes: 2, numProcPerNode: 2}
# Its run directory has the TrainJob's name, so a later TrainJob of that name resumes it. See docs/scale/clusters.md.
apiVersion: trainer.kubeflow.org/v1alpha1
kind: ClusterTrainingRuntime
metadata:
  name: skein
  labels:
    trainer.kubeflow.org/framework: skein
spec:
  mlPolicy:
    numNodes: 1
    # This makes Kubeflow set the PET_ variables, from which the launcher reads the nodes and the rendezvous address.
    torch: {}
  template:
    spec:
      replicatedJobs:
        - name: node
          template:
            metadata:
              labels:
                trainer.kubeflow.org/trainjob-ancestor-step: trainer
            spec:
              backoffLimit: 12
              podReplacementPolicy: Failed
              podFailurePolicy:
                rules:
                  - action: Ignore
                    onPodConditions: [{type: DisruptionTarget}]
                  # Saved after SIGTERM.
                  - action: Ignore
                    onExitCodes: {containerName: node, operator: In, values: [75]}
                  # An error, a refusal, a failed check or an unhandled exception. Any other end is retried.
                  - action: FailJob
                    onExitCodes: {containerName: node, operator: In, values: [1, 2, 3, 134]}
              template:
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
                    seccompProfile: {type: RuntimeDefault}
                  containers:
                    - name: node
                      image: registry.example/skein:0.8.0
                      command: [skein, launch, "--run-dir=s3://runs/$(JOB_NAMESPACE)/$(JOB_NAME)", --resume, --wait-for-nodes=3600, "--"]
                      args: [skein, train, digits]
                      envFrom:
                        - secretRef: {name: s3}
                      env:
                        - name: JOB_NAMESPACE
                          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
                        - name: JOB_NAME
                          valueFrom: {fieldRef: {fieldPath: "metadata.labels['jobset.sigs.k8s.io/jobset-name']"}}
                        - name: SKEIN_JOB_SECRET
                          valueFrom: {secretKeyRef: {name: skein-job, key: secret}}
                      securityContext:
                        allowPrivilegeEscalation: false
                        capabilities: {drop: [ALL]}
