# A pod that runs zraft-cli as the administrator of the cluster in kubernetes.yaml. Set `image`, and see
# docs/guides/kubernetes.md.
apiVersion: v1
kind: Pod
metadata: {name: zraft-cli}
spec:
  terminationGracePeriodSeconds: 1  # `sleep` ignores SIGTERM as the first process
  securityContext: {runAsNonRoot: true, runAsUser: 7101, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: cli
      image: zraft
      imagePullPolicy: IfNotPresent
      command: [sleep, infinity]
      env:
        - name: ZRAFT_ENDPOINTS
          value: tcp://zraft-0.zraft:7101,tcp://zraft-1.zraft:7101,tcp://zraft-2.zraft:7101
        - name: ZRAFT_CREDENTIALS_DATA
          valueFrom: {secretKeyRef: {name: zraft-admin, key: admin.key}}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}  # `backup -` verifies the backup here
  volumes:
    - {name: tmp, emptyDir: {}}
