# The nightly sweep on Kubernetes 1.29 or newer: a million simulated runs, about 60 hours of
# CPU time and 2 GB of reports.
#
# 1. Create the claim `storm` (ReadWriteMany, 5 GB). Build the program with
#    `cargo run -p storm -- list`, and copy target/sim/sim/storm to the top of the volume.
# 2. For fresh seeds, add a million to FIRST_SEED. Then: kubectl create -f ci/support/sweep-job.yaml
# 3. When the Job has ended, also as failed, run this on the volume:
#    ./storm merge --seeds 1000000 reports/FIRST_SEED/*.json
apiVersion: batch/v1
kind: Job
metadata:
  generateName: storm-sweep-
spec:
  completionMode: Indexed
  completions: 50 # The same number as in `--shard`.
  parallelism: 10
  # A shard whose pod was lost starts again. A shard with a failed run (exit code 1) does not: it
  # would fail in the same way. The other shards continue in both cases.
  backoffLimitPerIndex: 2
  podFailurePolicy:
    rules:
      - action: FailIndex
        onExitCodes: { operator: In, values: [1] }
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      containers:
        - name: storm
          image: debian:13-slim # Its glibc must not be older than that of the build.
          workingDir: /storm
          env:
            - { name: FIRST_SEED, value: "1000001" }
          command:
            - sh
            - -ec
            - |
              shard=$((JOB_COMPLETION_INDEX + 1))
              mkdir -p "reports/$FIRST_SEED"
              exec ./storm run --seeds 1000000 --first-seed "$FIRST_SEED" \
                --shard "$shard/50" --json "reports/$FIRST_SEED/$shard.json"
          resources:
            requests: { cpu: 2, memory: 4Gi }
            limits: { cpu: 2 } # `storm` makes as many runs at once as it has cores.
          volumeMounts:
            - { name: storm, mountPath: /storm }
      volumes:
        - name: storm
          persistentVolumeClaim: { claimName: storm }
