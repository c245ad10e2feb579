# Turns the objects of a release into the arguments of `podman run` for the pod $pod, one on each line. $secrets has a folder for each Secret.
# `podman kube play` knows no StatefulSet, and its probes need curl in the image.
def flag(condition; text): if condition then text else empty end;

(.[] | select(.kind == "StatefulSet") | .spec) as $set
| $set.template.spec as $spec
| $spec.containers[0] as $container
| (map(select(.kind == "ConfigMap") | {(.metadata.name): .data}) | add) as $maps
| "--name=\($pod)", "--hostname=\($pod)", "--network-alias=\($pod).\($set.serviceName)",
  (.[] | select(.kind == "Service" and .spec.clusterIP != "None") | "--network-alias=\(.metadata.name)"),
  "--stop-timeout=\($spec.terminationGracePeriodSeconds // 30)",
  "--group-add=\($spec.securityContext.fsGroup)",
  ($spec.securityContext + $container.securityContext
    | flag(.runAsUser; "--user=\(.runAsUser)"),
      flag(.readOnlyRootFilesystem; "--read-only", "--read-only-tmpfs=false"),
      flag(.allowPrivilegeEscalation == false; "--security-opt=no-new-privileges"),
      "--cap-drop=\(.capabilities.drop[])"),
  ($container.volumeMounts[]
    | ($spec.volumes | INDEX(.name))[.name].secret.secretName as $secret
    | if .name | IN($set.volumeClaimTemplates[].metadata.name)
      then "--volume=\(.name)-\($pod):\(.mountPath)"
      elif $secret then "--volume=\($secrets)/\($secret):\(.mountPath):ro"
      else "--tmpfs=\(.mountPath):mode=1777" end),
  ([$maps[$container.envFrom[].configMapRef.name], ($container.env[] | {(.name): (.value // $pod | sub("\\$\\(QUORATE_NAME\\)"; $pod))})]
    | add | to_entries[] | "--env=\(.key)=\(.value)"),
  flag($container.command; "--entrypoint=\($container.command | tojson)"),
  $container.image, ($container.args // [])[]
