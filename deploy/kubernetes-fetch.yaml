# A pod from which to fetch the backups of kubernetes-backup.yaml. It needs no running node. Set `image`, and see
# 'Restore on Kubernetes' in docs/guides/kubernetes.md.
apiVersion: v1
kind: Pod
metadata: {name: zraft-fetch}
spec:
  terminationGracePeriodSeconds: 1  # `sleep` ignores SIGTERM as the first process
  securityContext: {runAsNonRoot: true, runAsUser: 7101, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: fetch
      image: zraft
      imagePullPolicy: IfNotPresent
      command: [sleep, infinity]
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: backups, mountPath: /backups, readOnly: true}
  volumes:
    - {name: backups, persistentVolumeClaim: {claimName: zraft-backup}}
