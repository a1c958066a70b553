# A pod with the volume and configuration of a stopped node of kubernetes.yaml, for offline commands. Set `image`, then:
#   sed s/NODE/zraft-0/ kubernetes-maintenance.yaml | kubectl apply -f -
#   kubectl exec -it zraft-0-maintenance -- zraft-cli -c /config/node.yaml recover  # or set-aside
# See docs/guides/kubernetes.md for the steps before and after.
apiVersion: v1
kind: Pod
metadata: {name: NODE-maintenance}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1  # `sleep` ignores SIGTERM as the first process
  securityContext: {runAsNonRoot: true, runAsUser: 7101, fsGroup: 7101, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: maintenance
      image: zraft
      imagePullPolicy: IfNotPresent
      # A recovery loads all data, so it needs as much memory as a node.
      resources:
        requests: {memory: 2Gi}
        limits: {memory: 2Gi}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      command: [sleep, infinity]
      # The value comes first, because `sed` replaces the first match in a line.
      env: [{value: NODE, name: ZRAFT_NODE}]
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: config, mountPath: /config}
        - {name: auth, mountPath: /auth}
        - {name: tmp, mountPath: /tmp}  # `restore -` keeps its input here
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-NODE}}
    - {name: config, configMap: {name: zraft}}
    - {name: auth, secret: {secretName: zraft-keys, defaultMode: 0440}}
    - {name: tmp, emptyDir: {}}
