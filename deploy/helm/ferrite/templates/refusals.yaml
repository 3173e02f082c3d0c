{{- /* Refuses values that contradict each other or the running cluster. Renders nothing. */ -}}
{{- $name := include "ferrite.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a service and its pods: set fullnameOverride to at most 40 letters, digits and dashes, with a letter first" $name) -}}
{{- end -}}
{{- with .Values.tls -}}
{{- if and .enabled (eq (empty .existingSecret) (not .certManager.enabled)) -}}
{{- fail "tls.enabled needs either tls.existingSecret or tls.certManager.enabled" -}}
{{- end -}}
{{- if and (not .enabled) (or .existingSecret .certManager.enabled) -}}
{{- fail "certificates are set, but TLS is off: set tls.enabled" -}}
{{- end -}}
{{- end -}}
{{- if eq .Values.auth.enabled (empty .Values.auth.existingSecret) -}}
{{- fail "auth.enabled and auth.existingSecret go together. Make the secret with: kubectl create secret generic etcd-root --from-literal=password=..." -}}
{{- end -}}
{{- with .Values.restore -}}
{{- if and .enabled (eq (empty .place) (empty .existingClaim)) -}}
{{- fail "restore.enabled needs either restore.place or restore.existingClaim" -}}
{{- end -}}
{{- if and .enabled (not .revision) -}}
{{- fail "restore.enabled needs restore.revision, so that all members restore the same state: see `etcdutl backup list`" -}}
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
{{- $flags := join " " (first $pod.containers).args -}}
{{- if not (contains (printf "--listen-peer-urls=%s://" $scheme) $flags) -}}
{{- fail "tls.enabled cannot change, because the members know each other by their URLs. Install a second release with restore.enabled, from a backup of this one" -}}
{{- end -}}
{{- if and $.Values.restore.enabled (not $pod.initContainers) -}}
{{- fail "restore.enabled is for a new installation. Uninstall this release and delete the claims of its members, or install a second release" -}}
{{- end -}}

{{- /* The flag counts, because `kubectl scale` changes the replicas without changing the membership. */ -}}
{{- $running := regexFind "--initial-cluster=[^ ]*" $flags | splitList "," | len -}}
{{- $wanted := int $.Values.members -}}
{{- $next := ternary (add1 $running) (sub $running 1) (gt $wanted $running) | int -}}
{{- if and (ne $wanted $running) (or (ne $wanted $next) (ne (int $.Values.confirmMembers) $next)) -}}
{{- $etcdctl := printf "kubectl -n %s exec %s-0 -- etcdctl" $.Release.Namespace $name -}}
{{- $upgrade := printf "repeat this command with --set members=%d,confirmMembers=%d" $next $next -}}
{{- $steps := list
  (printf "%s member list" $etcdctl)
  (printf "%s member remove ID    (the ID of %s-%d)" $etcdctl $name $next)
  $upgrade
  (printf "kubectl -n %s delete pvc data-%s-%d" $.Release.Namespace $name $next) -}}
{{- if gt $wanted $running -}}
{{- $steps = list
  (printf "%s member add %s-%d --learner --peer-urls=%s://%s-%d.%s-peers.%s.svc:2380" $etcdctl $name $running $scheme $name $running $name $.Release.Namespace)
  (printf "%s, without --wait" $upgrade)
  (printf "%s member promote ID    (until it succeeds)" $etcdctl) -}}
{{- end -}}
{{- fail (printf "the cluster has %d members, and changes by one at a time. To get %d:\n  %s" $running $next (join "\n  " $steps)) -}}
{{- end -}}
{{- end -}}
