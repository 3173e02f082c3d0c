{{- /* Refuses values that contradict each other or the running cluster. Renders nothing. */ -}}
{{- $name := include "ferrite.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a service and its pods: set fullnameOverride to at most 40 letters, digits and dashes, with a letter first" $name) -}}
{{- end -}}
{{- $hasSecret := not (empty (include "ferrite.clusterSecret" .)) -}}
{{- with .Values.tls -}}
{{- $sources := compact (list .clusterSecret .existingSecret .certManager.enabled) -}}
{{- if gt (len $sources) 1 -}}
{{- fail "set only one of tls.clusterSecret, tls.existingSecret and tls.certManager.enabled" -}}
{{- end -}}
{{- if and (not .enabled) $sources -}}
{{- fail "certificates are set, but TLS is off: set tls.enabled" -}}
{{- end -}}
{{- if and .extraNames (not $hasSecret) -}}
{{- fail "tls.extraNames needs TLS from the cluster secret. For cert-manager, set tls.certManager.dnsNames" -}}
{{- end -}}
{{- if and $hasSecret (not .clientCertAuth) -}}
{{- fail "with the cluster secret, every client needs a certificate. tls.clientCertAuth=false needs tls.existingSecret or tls.certManager.enabled" -}}
{{- end -}}
{{- end -}}
{{- with .Values.auth -}}
{{- if and .existingSecret (not .enabled) -}}
{{- fail "auth.existingSecret is set, but authentication is off: set auth.enabled" -}}
{{- end -}}
{{- if and .enabled (not .existingSecret) (not $hasSecret) -}}
{{- fail "without the cluster secret, auth.enabled needs auth.existingSecret. Make the secret with: kubectl create secret generic etcd-root --from-literal=password=..." -}}
{{- end -}}
{{- end -}}
{{- if and .Values.networkPolicy.clients (not .Values.networkPolicy.enabled) -}}
{{- fail "networkPolicy.clients is set, but without networkPolicy.enabled every pod reaches the cluster" -}}
{{- end -}}
{{- if and (include "ferrite.isClosedByDefault" .) (has (.Values.service).type (list "NodePort" "LoadBalancer")) -}}
{{- fail (printf "the network policy would keep the clients of service.type=%s out. Set networkPolicy.clients to their ranges of addresses, or to {*} for all" .Values.service.type) -}}
{{- end -}}
{{- with .Values.restore -}}
{{- if and .enabled (eq (empty .place) (empty .existingClaim)) -}}
{{- fail "restore.enabled needs either restore.place or restore.existingClaim" -}}
{{- end -}}
{{- if and .enabled .snapshot (or .place .revision .identitySecret) -}}
{{- fail "restore.snapshot is a file in restore.existingClaim, and takes no restore.place, restore.revision or restore.identitySecret" -}}
{{- end -}}
{{- end -}}
{{- $settings := .Values.extraArgs | default list -}}
{{- range .Values.extraEnv -}}
{{- $settings = append $settings (printf "%s=%v" (.name | lower | replace "etcd_" "--" | replace "_" "-") .value) -}}
{{- end -}}
{{- range $settings -}}
{{- if and (regexMatch "^--(force-new-cluster|auto-init)(=|$)" .) (not (regexMatch "(?i)=(false|f|0)$" .)) -}}
{{- fail (printf "%s would let every pod form a cluster of its own. If the quorum is lost, set recovery.survivor to the pod that has the data" .) -}}
{{- end -}}
{{- if regexMatch "^--(cluster-size|join)(=|$)" . -}}
{{- fail (printf "%s follows from the value `members`" .) -}}
{{- end -}}
{{- if and ($.Values.recovery).survivor (regexMatch "^--(data|wal)-dir" .) -}}
{{- fail (printf "recovery.survivor needs the chart's own directories, and not %s. Remove that flag if it is new, or restore a backup" .) -}}
{{- end -}}
{{- end -}}
{{- with (.Values.recovery).survivor -}}
{{- $last := sub (int $.Values.members) 1 -}}
{{- if not (regexMatch (printf "^%s-[0-%d]$" $name $last) .) -}}
{{- fail (printf "recovery.survivor must be one of the pods %s-0 to %s-%d. After a recovery, remove the value" $name $name $last) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.priorityClass.create (not .Values.priorityClass.name) -}}
{{- fail "priorityClass.create needs priorityClass.name" -}}
{{- end -}}
{{- if and .Values.prometheus.rules (not .Values.prometheus.podMonitor) -}}
{{- fail "prometheus.rules needs prometheus.podMonitor, whose job the rules select" -}}
{{- end -}}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $scheme := include "ferrite.scheme" $ -}}
{{- $pod := .spec.template.spec -}}
{{- /* Other tools may have added containers. */ -}}
{{- $own := dict -}}
{{- range concat $pod.containers ($pod.initContainers | default list) -}}
{{- $_ := set $own .name . -}}
{{- end -}}
{{- if not (contains (printf "--listen-peer-urls=%s://" $scheme) (toJson $own.etcd)) -}}
{{- fail "tls.enabled cannot change, because the members know each other by their URLs. Install a second release with restore.enabled, from a backup of this one" -}}
{{- end -}}
{{- if ne $hasSecret (contains "--cluster-secret-file=/etc/etcd/pki/secret" (toJson $own.etcd)) -}}
{{- fail "an upgrade cannot switch between the cluster secret and tls.existingSecret or tls.certManager, because the members would not trust each other. Keep the values under tls, or uninstall the release and install it again on its claims" -}}
{{- end -}}
{{- if and (include "ferrite.isClosedByDefault" $) (not (hasKey .spec.template.metadata.labels "ferrite/client-policy")) -}}
{{- fail (printf "this upgrade would cut off the clients outside the namespace %s. Name their namespaces with --set 'networkPolicy.clients={a,b}'. If there are none, use {%s}. To admit all, use {*}" $.Release.Namespace $.Release.Namespace) -}}
{{- end -}}
{{- $size := "" -}}
{{- range .spec.volumeClaimTemplates -}}
{{- $size = ternary (toString .spec.resources.requests.storage) $size (eq .metadata.name "data") -}}
{{- end -}}
{{- if and (regexMatch "[MGT]i?$" $size) (ne (include "ferrite.bytes" $size) (include "ferrite.bytes" $.Values.storage.size)) -}}
{{- fail (printf "Kubernetes cannot change storage.size=%s in place. Resize each claim data-%s-N, run `kubectl -n %s delete statefulset %s --cascade=orphan`, and repeat this command" $size $name $.Release.Namespace $name) -}}
{{- end -}}
{{- if and $.Values.restore.enabled (not (regexMatch `"(--)?restore"` (toJson ($own.prepare | default $pod.initContainers)))) -}}
{{- fail "restore.enabled is for a new installation. Uninstall this release and delete the claims of its members, or install a second release" -}}
{{- end -}}
{{- end -}}
