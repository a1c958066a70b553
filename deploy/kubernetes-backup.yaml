# A daily backup of the cluster in kubernetes.yaml, with its secret zraft-admin. Set `image` below, and then:
#   kubectl apply -f kubernetes-backup.yaml
#   kubectl create job zraft-backup-first --from=cronjob/zraft-backup
# If you change the interval, change ZraftBackupMissing in prometheus/rules.yml too.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: zraft-backup}
spec:
  accessModes: [ReadWriteOnce]
  # A full store, times the backups that are kept and the one in progress.
  resources: {requests: {storage: 10Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: zraft-backup}
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs, for example without its volume, would block all later ones.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          # Not `app: zraft`, which the nodes' service and disruption budget select.
          labels: {app: zraft-backup}
        spec:
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 7101
            fsGroup: 7101
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: zraft
              imagePullPolicy: IfNotPresent
              command: [zraft-cli, backup, --keep, "7", /backups]
              env:
                - name: ZRAFT_ENDPOINTS
                  value: tcp://zraft-0.zraft:7101,tcp://zraft-1.zraft:7101,tcp://zraft-2.zraft:7101
                - name: ZRAFT_CREDENTIALS_DATA
                  valueFrom: {secretKeyRef: {name: zraft-admin, key: admin.key}}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 256Mi}
              securityContext:
                {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: zraft-backup}}
